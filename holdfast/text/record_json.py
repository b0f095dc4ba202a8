"""Writes records as JSON, in the form that commands print and that ``holdfast import`` reads."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from holdfast.text.time_text import format_time

#: The control characters and marks of text direction that JSON does not escape by itself.
_UNSEEN = re.compile("[\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")


class ReadRecord(Protocol):
    """Describes a record that was read from a topic."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes: ...
    @property
    def timestamp_us(self) -> int: ...
    @property
    def append_time_us(self) -> int: ...
    @property
    def headers(self) -> Sequence[tuple[str, bytes]]: ...


def export_line(record: ReadRecord, partitions: int) -> bytes:
    """Return a record's line in an export of a topic that has this many partitions."""
    # Every line holds the number of partitions, so that any part of an export can be imported.
    return (json_line(as_row(record) | {"partitions": partitions}) + "\n").encode()


def as_row(record: ReadRecord) -> dict[str, object]:
    """Return the JSON form of a record, with everything that was published of it."""
    row: dict[str, object] = {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": format_time(record.timestamp_us),
        "timestamp_us": record.timestamp_us,
        "append_time_us": record.append_time_us,
    }
    row |= text_or_base64("key", record.key) | text_or_base64("value", record.value)
    if record.headers:
        row["headers"] = [{"name": name, **text_or_base64("value", value)} for name, value in record.headers]
    return row


def text_or_base64(name: str, data: bytes | None) -> dict[str, str | None]:
    """Return ``{name: text}``, or ``{name_base64: …}`` for bytes that are not UTF-8."""
    try:
        return {name: None if data is None else data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data or b"").decode()}


def json_line(
    value: object, *, ascii_only: bool = False, default: Callable[[Any], object] | None = None
) -> str:
    """Return one line of JSON that is safe in a terminal. ``default`` is that of ``json.dumps``."""
    text = json.dumps(value, ensure_ascii=ascii_only, separators=(",", ":"), default=default)
    return text if text.isprintable() else _UNSEEN.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
