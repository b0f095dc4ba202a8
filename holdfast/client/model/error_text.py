"""Attaches a short traceback to the error text of a failed record."""

from __future__ import annotations

from pathlib import PurePath
from traceback import walk_tb

#: Brokers keep this many bytes of a traceback's UTF-8 text.
MAX_TRACEBACK_BYTES = 1_500
#: The traceback keeps its first frames, from the handler, and its last, where the error was raised.
_FRAMES_AT_EACH_END = 4


class ErrorText(str):
    """Carries a traceback through verdicts and nacks, whose public forms have only an error text."""

    __slots__ = ("traceback",)
    traceback: str


def with_traceback(text: str, error: BaseException, message: str) -> ErrorText:
    """Return ``text``, carrying the frames of an exception outside Holdfast and its uncut ``message``."""
    frames = [
        (frame.f_code, line)
        for frame, line in walk_tb(error.__traceback__)
        if not frame.f_globals.get("__name__", "").startswith("holdfast.")
    ]
    left_out = len(frames) - 2 * _FRAMES_AT_EACH_END
    del frames[_FRAMES_AT_EACH_END:-_FRAMES_AT_EACH_END]
    lines = [
        f"{'/'.join(PurePath(code.co_filename).parts[-2:])}:{line} in {code.co_name}" for code, line in frames
    ]
    if left_out > 0:
        lines.insert(_FRAMES_AT_EACH_END, f"... {left_out} more")
    data = "\n".join([*lines, message[: MAX_TRACEBACK_BYTES + 1]]).encode(errors="replace")
    if len(data) > MAX_TRACEBACK_BYTES:
        data = data[: MAX_TRACEBACK_BYTES - 3] + b"..."
    carrier = ErrorText(text)
    carrier.traceback = data.decode(errors="ignore")
    return carrier


def traceback_of(text: str) -> str:
    """Return the traceback that an error text carries, or an empty text."""
    return text.traceback if isinstance(text, ErrorText) else ""
