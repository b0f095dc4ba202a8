"""Presents a record to expressions as CEL's variables."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Any

import msgspec

from holdfast.conditions.values import EvaluationError, Timestamp

_UNDECODED: Any = object()
_NOT_JSON: Any = object()
_decode_json = msgspec.json.Decoder().decode


class Subject:
    """Holds the record that expressions are evaluated on. Its value is decoded once for all of them."""

    __slots__ = ("_json", "headers", "key", "timestamp_us", "topic", "value")

    def __init__(
        self,
        topic: str,
        key: bytes | None,
        value: bytes,
        headers: Sequence[tuple[str, bytes]],
        timestamp_us: int,
    ) -> None:
        self.topic = topic
        self.key = key
        self.value = value
        self.headers = headers
        self.timestamp_us = timestamp_us
        self._json = _UNDECODED

    def json(self) -> Any:
        """Return the value, decoded as JSON."""
        found = self._json
        if found is _UNDECODED:
            try:
                found = _decode_json(self.value)
            except (msgspec.DecodeError, ValueError, RecursionError):
                found = _NOT_JSON
            self._json = found
        if found is _NOT_JSON:
            raise EvaluationError("the value is not JSON")
        return found

    def key_text(self) -> str:
        """Return the key as a string, which is empty for a record without a key."""
        try:
            return self.key.decode() if self.key else ""
        except UnicodeDecodeError:
            raise EvaluationError("the key is not UTF-8") from None

    def header_map(self) -> dict[str, str | bytes]:
        """Return the first header of each name. A value that is not UTF-8 stays bytes."""
        found: dict[str, str | bytes] = {}
        for name, value in self.headers:
            try:
                found.setdefault(name, value.decode())
            except UnicodeDecodeError:
                found.setdefault(name, value)
        return found


VARIABLES: Mapping[str, Callable[[Subject], Any]] = {
    "key": Subject.key_text,
    "headers": Subject.header_map,
    "topic": attrgetter("topic"),
    "timestamp": lambda subject: Timestamp(subject.timestamp_us * 1000),
    "json": Subject.json,
}
