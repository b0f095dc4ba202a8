"""Defines the JSON form of records, on their way in and out."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from holdfast import Record
from holdfast.web.api.bodies import Strict
from holdfast.web.api.times import DurationText, TimeText, read_due, read_seconds, read_timestamp

#: The longest delay is ten years, which is the brokers' limit.
MAX_DELAY_SECONDS = 315_360_000

_QUOTE, _BACKSLASH = b'"\\'
_decode_text = msgspec.json.Decoder(str).decode


class Header(Strict, omit_defaults=True):
    """A header of a record. A value that is not UTF-8 is in `value_base64`."""

    name: str
    value: str | None = None
    value_base64: bytes | None = None


class NewRecord(Strict):
    """A record to publish. A `value` that is a string is stored as its text, any other as JSON."""

    value: Raw = msgspec.field(default_factory=Raw)
    key: str | None = None
    value_base64: bytes | None = None
    key_base64: bytes | None = None
    headers: dict[str, str] | list[Header] | None = None
    timestamp: TimeText = None
    idempotency_key: Annotated[str, Meta(min_length=1, max_length=256)] | None = None
    delay: (
        Annotated[float, Meta(ge=0, le=MAX_DELAY_SECONDS, description="Seconds.")] | DurationText | None
    ) = None
    at: TimeText = None
    name: Annotated[str, Meta(max_length=256, description="Of a delayed record.")] | None = None

    def __post_init__(self) -> None:
        # msgspec adds the record's position in the body to these messages.
        if (self.value_base64 is None) == (not self.value):
            raise ValueError("A record needs either `value` or `value_base64`")
        if self.key is not None and self.key_base64 is not None:
            raise ValueError("A record cannot have both `key` and `key_base64`")
        if self.timestamp is not None:
            self.timestamp = read_timestamp(self.timestamp)
        if self.at is not None:
            if self.delay is not None:
                raise ValueError("A record cannot have both `delay` and `at`")
            self.delay, self.at = read_due(self.at)
        if self.delay is not None:
            self.delay = read_seconds(self.delay, "delay", 0, MAX_DELAY_SECONDS)

    def stored_value(self) -> bytes:
        """Return the bytes of the value."""
        return value_bytes(self.value) if self.value_base64 is None else self.value_base64

    def stored_key(self) -> bytes | str | None:
        """Return the key."""
        return self.key if self.key_base64 is None else self.key_base64

    def stored_headers(self) -> list[tuple[str, bytes | str]]:
        """Return the headers as pairs."""
        if isinstance(self.headers, dict):
            return list(self.headers.items())
        return [(each.name, each.value_base64 or each.value or "") for each in self.headers or ()]


class PlainRecord(Strict):
    """Holds a ``NewRecord`` that has only a value and a key, and is read several times faster."""

    value: Raw
    key: str = ""


def value_bytes(value: Raw) -> bytes:
    """Return what is stored of a JSON value: the text of a string, and any other value as it was written."""
    written = bytes(value)
    if written[0] != _QUOTE:
        return written
    return _decode_text(written).encode() if _BACKSLASH in written else written[1:-1]


class StoredRecord(Struct, kw_only=True, gc=False):
    """A record. A key or a value that is not UTF-8 is in `key_base64` or `value_base64` instead."""

    topic: str
    partition: int
    offset: int
    timestamp: datetime
    append_time: datetime
    key: str | UnsetType | None = UNSET
    key_base64: bytes | UnsetType = UNSET
    value: str | UnsetType = UNSET
    value_base64: bytes | UnsetType = UNSET
    headers: list[Header]


def fields_of(record: Record) -> dict[str, Any]:
    """Return the fields of a record's ``StoredRecord``."""
    return {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
        "append_time": record.append_time,
        **({"key": None} if record.key is None else _text_or_base64("key", record.key)),
        **_text_or_base64("value", record.value),
        "headers": [{"name": name, **_text_or_base64("value", value)} for name, value in record.headers],
    }


def _text_or_base64(name: str, data: bytes) -> dict[str, str | bytes]:
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        # msgspec writes bytes as base64.
        return {f"{name}_base64": data}
