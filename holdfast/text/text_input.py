"""Reads files and pipes as lines of UTF-8, whichever program has written them.

Byte-order marks, UTF-16, gzip and the line ends of other systems are dealt with
here, so that no format has to know of them. Nothing is read ahead: a line that
arrives on a pipe is handed on at once.
"""

from __future__ import annotations

import codecs
import gzip
import io
import zlib
from collections.abc import Callable, Iterator
from typing import Any, BinaryIO

from holdfast.errors import InvalidArgumentError

_GZIP = b"\x1f\x8b"
_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # This comes before UTF-16, whose mark is a prefix of this one.
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
#: The first bytes of file formats that are not lines of text, each with advice for the user.
_FOREIGN = (
    (b"PK\x03\x04", "an Excel workbook or a zip archive: save the sheet as CSV, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "an old Excel workbook: save the sheet as CSV"),
    # Text can begin with PAR1 too, so the next byte is checked. In Parquet, it starts a Thrift integer field.
    (b"PAR1\x15", "a Parquet file: write it as NDJSON or CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd: pipe it in, zstd -dc FILE | holdfast ..."),
)
_KNOWN_MARKS = (_GZIP, *(mark for mark, _ in (*_MARKS, *_FOREIGN)))
_LONGEST_MARK = max(map(len, _KNOWN_MARKS))
_BUFFER = 1 << 16
_UNREADABLE = "\udcff"
_MARK_ERRORS = "holdfast.mark"


def _mark_unreadable(error: UnicodeError) -> tuple[str, int]:
    """Mark wrong bytes. A decoder reads many lines at once, so its own error would name too early a line."""
    assert isinstance(error, UnicodeDecodeError)
    return _UNREADABLE, error.end


codecs.register_error(_MARK_ERRORS, _mark_unreadable)


def utf8_lines(
    stream: BinaryIO,
    name: str,
    *,
    encoding: str | None = None,
    text: bool = True,
    advance: Callable[[int], None] = lambda _count: None,
    unpacked: Callable[[int], None] = lambda _count: None,
    encoding_option: str = "--encoding",
) -> Iterator[bytes]:
    """Yield the lines of an open file or pipe as UTF-8, with their line ends.

    Args:
        encoding: applies to a file without a byte-order mark. None means UTF-8.
        text: the input must be text. Otherwise, lines may hold any bytes.
        advance: is called with the number of bytes read from ``stream``.
        unpacked: is called with the number of bytes unpacked from a gzip file, before lines are split.
        encoding_option: how the user names an encoding, for messages.

    Raises:
        InvalidArgumentError: it cannot be read as text; the message says from which line on.
    """
    number = 0
    try:
        content: io.BufferedReader[Any] = io.BufferedReader(_Counted(stream, advance), _BUFFER)
        if content.peek(1)[:2] == _GZIP:
            content = io.BufferedReader(_Counted(gzip.GzipFile(fileobj=content), unpacked), _BUFFER)
        for number, line in enumerate(_decoded(content, name, encoding, text=text), 1):  # noqa: B007
            yield line
    except (EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise InvalidArgumentError(f"{name}: damaged gzip data after line {number}: {error}") from None
    except UnicodeError as error:
        raise InvalidArgumentError(
            f"{name} line {number + 1}: {error}; give the correct encoding with {encoding_option}"
        ) from None
    except LookupError:
        raise InvalidArgumentError(
            f"{encoding_option}: {encoding!r} is not known; spreadsheets on Windows often write cp1252"
        ) from None


def _decoded(
    content: io.BufferedReader[Any], name: str, encoding: str | None, *, text: bool
) -> Iterator[bytes]:
    head = content.peek(1)
    for mark, marked in _MARKS:
        if head.startswith(mark):
            encoding = marked
            if marked == "utf-8":
                content.read(len(mark))
                head = head[len(mark) :]
            break
    else:
        if text:
            for beginning, hint in _FOREIGN:
                if head.startswith(beginning):
                    raise InvalidArgumentError(f"{name}: this is {hint}")
            encoding = encoding or _unmarked_utf16(head)
    codec = codecs.lookup(encoding or "utf-8").name
    # If the text's beginning has "\r" but no "\n", its lines end in "\r", as on the classic Mac OS.
    returns = b"\n" not in head and b"\r" in head[:-1]
    if codec == "utf-8" and not returns:
        return iter(content)
    if codec == "utf-8":
        wrapped = io.TextIOWrapper(content, codec, "surrogateescape", newline="")
        return (line.encode(errors="surrogateescape") for line in wrapped)
    return (_encoded(line, codec) for line in io.TextIOWrapper(content, codec, _MARK_ERRORS, newline=""))


def _encoded(line: str, codec: str) -> bytes:
    if _UNREADABLE in line:
        raise UnicodeError(f"character {line.index(_UNREADABLE) + 1} is not valid {codec}")
    return line.encode()


def _unmarked_utf16(head: bytes) -> str | None:
    """Recognise UTF-16 without a byte-order mark by two ASCII characters, each with a zero byte."""
    if len(head) < 4:
        return None
    zeros = [byte == 0 for byte in head[:4]]
    if zeros == [False, True, False, True]:
        return "utf-16-le"
    return "utf-16-be" if zeros == [True, False, True, False] else None


class _Counted(io.RawIOBase):
    """Reports how much is read from a stream. Its first read is long enough to recognise the format."""

    def __init__(self, stream: BinaryIO | gzip.GzipFile, advance: Callable[[int], None]) -> None:
        self._read = getattr(stream, "read1", stream.read)  # `read1` returns without waiting for more data.
        self._advance = advance
        self._begun = False

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        data = self._read(len(buffer))
        if not self._begun:
            self._begun = True
            while 0 < len(data) < _LONGEST_MARK and _may_be_mark(data):
                more = self._read(len(buffer) - len(data))
                if not more:
                    break
                data += more
        self._advance(len(data))
        buffer[: len(data)] = data
        return len(data)


def _may_be_mark(data: bytes) -> bool:
    may_be_utf16 = len(data) < 4 and data[1:2] == b"\0"
    return may_be_utf16 or any(mark.startswith(data) for mark in _KNOWN_MARKS)
