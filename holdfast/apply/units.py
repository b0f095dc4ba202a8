"""Converts the values that only set-up files have."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from typing import Any

from holdfast.settings.units import Seconds, Unit
from holdfast.text.durations import parse_duration_us


class Interval(Seconds):
    """Converts the interval of a schedule, which brokers count in microseconds."""

    def parse(self, text: str) -> Any:
        return parse_duration_us(text) / 1e6

    def format(self, value: Any) -> Any:
        return super().format(value) if value == round(value, 3) else f"{value}s"


class Json(Unit):
    """Converts a document, which is written as JSON because TOML has no null."""

    def parse(self, text: str) -> Any:
        try:
            document = json.loads(text)
        except ValueError as error:
            raise ValueError(f"the text is not JSON ({error}); name a file with the key `file`") from None
        if not isinstance(document, dict | bool):
            raise ValueError("expected a JSON object")
        return document

    def format(self, value: Any) -> Any:
        return json.dumps(value, indent=2, sort_keys=True, ensure_ascii=False)


class Binary(Unit):
    """Converts bytes, which are written as text or as ``{base64 = "..."}``."""

    def read(self, given: object) -> Any:
        match given:
            case str():
                return given.encode()
            case {"base64": str(text), **others} if not others:
                return b64decode(text, validate=True)
        raise ValueError('expected text in quotes, or {base64 = "..."}')

    def format(self, value: Any) -> Any:
        text = value.decode(errors="surrogateescape")
        return text if text.replace("\n", "").isprintable() else {"base64": b64encode(value).decode()}


class Headers(Unit):
    """Converts a table of headers, or a list of tables if a name is repeated."""

    def read(self, given: object) -> Any:
        tables: list[Any] = given if isinstance(given, list) else [given]
        if not all(isinstance(table, dict) for table in tables):
            raise ValueError('expected a table such as {region = "eu"}')
        return tuple((name, Binary().read(value)) for table in tables for name, value in table.items())

    def format(self, value: Any) -> Any:
        pairs = [(name, Binary().format(content)) for name, content in value]
        return dict(pairs) if len(dict(pairs)) == len(pairs) else [dict([pair]) for pair in pairs]
