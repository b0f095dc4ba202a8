"""Reads a task's name and arguments from a record of Celery or Django, for lists that people read."""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec

from holdfast.text.plain_text import preview

#: Decode a Django task's arguments only up to this size. Beyond it, show the start of their JSON.
_DECODED_BYTES = 4 << 10
#: A task's name and its arguments are each cut to this many characters.
_CHARACTERS = 1_000
_EMPTY = ("", "()", "[]", "{}")
_UNREADABLE = (msgspec.DecodeError, RecursionError, UnicodeError)


class TaskCall(NamedTuple):
    """Describes a task.

    Attributes:
        retries: the number of times that Celery has sent the task again.
    """

    name: str
    arguments: str
    is_celery: bool
    retries: int = 0

    def in_words(self) -> str:
        """Return one line, such as ``mail.send (17,) {'lang': 'en'}, retry 2``."""
        return f"{self.name} {self.arguments}".rstrip() + (f", retry {self.retries}" if self.retries else "")


class _CeleryHeaders(msgspec.Struct):
    task: str
    argsrepr: str | None = None
    kwargsrepr: str | None = None
    retries: int | None = None


class _CeleryMessage(msgspec.Struct):
    #: The body stays undecoded, because it holds the secrets that ``argsrepr`` and ``kwargsrepr`` hide.
    body: msgspec.Raw
    properties: msgspec.Raw
    headers: _CeleryHeaders


class _DjangoCall(msgspec.Struct, forbid_unknown_fields=True):
    id: str
    task: str
    args: msgspec.Raw
    kwargs: msgspec.Raw
    run_after: str | None = None


def task_in(value: bytes) -> TaskCall | None:
    """Return the task that a record's value holds, or None for any other value."""
    if b'"task"' not in value:
        return None
    return _celery_task(value) or _django_task(value)


def _celery_task(value: bytes) -> TaskCall | None:
    try:
        headers = msgspec.json.decode(value, type=_CeleryMessage).headers
    except _UNREADABLE:
        # Celery can write what is not JSON, such as a header with NaN. A list must not show the body then.
        is_task = value.startswith(b'{"body": "') and b'"argsrepr": ' in value
        return TaskCall("Celery task", "with unreadable headers", is_celery=True) if is_task else None
    return _call(headers.task, [headers.argsrepr or "", headers.kwargsrepr or ""], True, headers.retries or 0)


def _django_task(value: bytes) -> TaskCall | None:
    try:
        call = msgspec.json.decode(value, type=_DjangoCall)
        return _call(call.task, [_as_python(call.args), _as_python(call.kwargs)], False)
    except _UNREADABLE:
        return None


def _as_python(part: Any) -> str:
    if len(part) > _DECODED_BYTES:
        return preview(bytes(memoryview(part)[:_DECODED_BYTES]), _CHARACTERS - 1)
    return repr(msgspec.json.decode(part))


def _call(name: str, parts: list[str], is_celery: bool, retries: int = 0) -> TaskCall:
    arguments = " ".join(part for part in parts if part not in _EMPTY)
    return TaskCall(_one_line(name), _one_line(arguments), is_celery, retries)


def _one_line(text: str) -> str:
    return text[:_CHARACTERS].replace("\n", " ") + "…" * (len(text) > _CHARACTERS)
