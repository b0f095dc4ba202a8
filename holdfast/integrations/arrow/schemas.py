"""Derives Arrow types from payload types. A union of structs has the fields of all its members."""

from __future__ import annotations

from itertools import chain
from typing import Any

import pyarrow as pa
from msgspec import inspect

from holdfast.schemas.payload_types import is_enum

#: The type of a field that is untyped, recursive or a union, and so holds JSON text. No other field has it.
JSON_TEXT = pa.large_string()

_SCALARS = {
    "null": pa.null(),
    "boolean": pa.bool_(),
    "integer": pa.int64(),
    "number": pa.float64(),
    "string": pa.string(),
}
_WIDER = {frozenset(pair): pair[1] for pair in ((pa.int64(), pa.float64()), (pa.string(), pa.binary()))}
_FORMATS = {
    "date-time": pa.timestamp("us", "UTC"),
    "date": pa.date32(),
    "duration": pa.duration("us"),
    "binary": pa.binary(),
}
_MSGSPEC_SCALARS = {
    inspect.NoneType: pa.null(),
    inspect.BoolType: pa.bool_(),
    inspect.IntType: pa.int64(),
    inspect.FloatType: pa.float64(),
    inspect.DateTimeType: pa.timestamp("us", "UTC"),
    inspect.DateType: pa.date32(),
    inspect.TimeDeltaType: pa.duration("us"),
    **dict.fromkeys((inspect.BytesType, inspect.ByteArrayType), pa.binary()),
    **dict.fromkeys((inspect.StrType, inspect.UUIDType, inspect.DecimalType, inspect.TimeType), pa.string()),
}


def from_msgspec(node: inspect.Type, parents: tuple[int, ...] = ()) -> pa.DataType:
    """Return the Arrow type for a type that msgspec decodes. Its JSON Schema would not mark datetimes."""

    def convert(child: inspect.Type) -> pa.DataType:
        return from_msgspec(child, (*parents, id(node)))

    match node:
        case _ if id(node) in parents:
            pass
        case inspect.Metadata():
            return convert(node.type)
        case inspect.UnionType(types=members):
            return common_type([convert(member) for member in members])
        case inspect.LiteralType():
            return common_type([pa.scalar(constant).type for constant in node.values])
        case _ if is_enum(node):
            return common_type([pa.scalar(member.value).type for member in node.cls])
        case inspect.NamedTupleType():
            return pa.list_(common_type([convert(field.type) for field in node.fields]))
        case inspect.StructType() | inspect.DataclassType() | inspect.TypedDictType():
            fields = {field.encode_name: convert(field.type) for field in node.fields}
            if isinstance(node, inspect.StructType) and node.tag_field:
                fields = {node.tag_field: pa.scalar(node.tag).type} | fields
            return pa.struct(fields)
        case inspect.DictType():
            return pa.map_(pa.string(), convert(node.value_type))
        case inspect.TupleType():
            return pa.list_(common_type([convert(item) for item in node.item_types]))
        case inspect.CollectionType():
            return pa.list_(convert(node.item_type))
        case _ if type(node) in _MSGSPEC_SCALARS:
            return _MSGSPEC_SCALARS[type(node)]
    return JSON_TEXT


def from_json_schema(schema: dict[str, Any]) -> pa.DataType:
    """Return the Arrow type for the JSON Schema of a type that pydantic decodes."""

    def convert(node: Any, parents: tuple[str, ...]) -> pa.DataType:
        match node:
            case {"$ref": reference} if reference not in parents:
                return convert(schema["$defs"][reference.rpartition("/")[2]], (*parents, reference))
            case {"anyOf": members} | {"oneOf": members}:
                return common_type([convert(member, parents) for member in members])
            case {"enum": constants}:
                return common_type([pa.scalar(constant).type for constant in constants])
            case {"allOf": [only]}:
                return convert(only, parents)
            case {"properties": fields} if fields:
                return pa.struct({name: convert(f, parents) for name, f in fields.items()})
            case {"additionalProperties": item}:
                return pa.map_(pa.string(), convert(item, parents))
            case {"type": "object"}:
                return pa.map_(
                    pa.string(), convert(next(iter(node.get("patternProperties", {}).values()), {}), parents)
                )
            case {"prefixItems": items}:
                return pa.list_(convert({"anyOf": items}, parents))
            case {"items": item}:
                return pa.list_(convert(item, parents))
            case {"format": name} if name in _FORMATS:
                return _FORMATS[name]
            case {"type": str(name)} if name in _SCALARS:
                return _SCALARS[name]
        return JSON_TEXT

    return convert(schema, ())


def common_type(types: list[pa.DataType]) -> pa.DataType:
    """Return the type of a column that holds values of all these types."""
    if not (types := [each for each in types if each != pa.null()]):
        return pa.null()
    if all(map(pa.types.is_struct, types)):
        fields: dict[str, list[pa.DataType]] = {}
        for field in chain.from_iterable(types):
            fields.setdefault(field.name, []).append(field.type)
        return pa.struct({name: common_type(each) for name, each in fields.items()})
    if all(map(pa.types.is_list, types)):
        return pa.list_(common_type([each.value_type for each in types]))
    if all(map(pa.types.is_map, types)):
        return pa.map_(pa.string(), common_type([each.item_type for each in types]))
    return types[0] if len({*types}) == 1 else _WIDER.get(frozenset(types), JSON_TEXT)
