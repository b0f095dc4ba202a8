"""Reads the cells of a column from the attributes of decoded objects, where their own dump would not fit."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

import msgspec
import pyarrow as pa

from holdfast.integrations.arrow.schemas import JSON_TEXT
from holdfast.schemas.payload_types import field_names, to_json


def cell_reader(column: pa.DataType, aliases: Mapping[type, dict[str, str]]) -> Callable[[Any], Any]:
    """Return a function that turns an object into lists, dicts and scalars of a column's shape.

    Args:
        aliases: the attribute for each name in JSON, of the classes that pydantic decodes.
    """
    read = _reader(column, aliases)

    def cell(value: Any) -> Any:
        while getattr(value, "__pydantic_root_model__", False):
            value = value.root
        return None if value is None or value is msgspec.UNSET else read(value)

    return cell


def _key_text(key: Any) -> str:
    text = to_json(key)
    return msgspec.json.decode(text, type=str) if text.startswith(b'"') else text.decode()


def _reader(column: pa.DataType, aliases: Mapping[type, dict[str, str]]) -> Callable[[Any], Any]:
    if column == JSON_TEXT:
        return lambda value: to_json(value).decode()
    if pa.types.is_map(column):
        item = cell_reader(column.item_type, aliases)
        return lambda value: {_key_text(key): item(each) for key, each in dict(value).items()}
    if pa.types.is_list(column):
        item = cell_reader(column.value_type, aliases)
        return lambda value: [*map(item, value)]
    if not pa.types.is_struct(column):
        return lambda value: value
    cells = {field.name: cell_reader(field.type, aliases) for field in column}

    @cache
    def layout(kind: Any) -> tuple[dict[str, Any], dict[str, str]]:
        names, config = field_names(kind), getattr(kind, "__struct_config__", None)
        own = dict(zip(getattr(kind, "__struct_encode_fields__", names), names, strict=True))
        return {config.tag_field: config.tag} if config else {}, aliases.get(kind, own)

    def struct(value: Any) -> dict[str, Any]:
        if not isinstance(value, Mapping):
            tag, attributes = layout(value.__class__)
            value = tag | {name: getattr(value, attribute, None) for name, attribute in attributes.items()}
        return {name: cell(value.get(name)) for name, cell in cells.items()}

    return struct
