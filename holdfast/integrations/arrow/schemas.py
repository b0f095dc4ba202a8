"""Derives Arrow types from payload types. A union of structs has the fields of all its members."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
from msgspec import inspect

_SCALARS = {
    "null": pa.null(),
    "boolean": pa.bool_(),
    "integer": pa.int64(),
    "number": pa.float64(),
    "string": pa.string(),
}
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


def from_msgspec(node: inspect.Type, path: str = "value", parents: tuple[int, ...] = ()) -> pa.DataType:
    """Return the Arrow type for a type that msgspec decodes. Its JSON Schema would not mark datetimes.

    Raises:
        TypeError: a field is recursive, untyped or of several types.
    """

    def convert(child: inspect.Type, suffix: str = "") -> pa.DataType:
        return from_msgspec(child, path + suffix, (*parents, id(node)))

    match node:
        case _ if id(node) in parents:
            pass
        case inspect.Metadata():
            return convert(node.type)
        case inspect.UnionType(types=members):
            return _common([convert(member) for member in members], path)
        case inspect.LiteralType():
            return _common([pa.scalar(constant).type for constant in node.values], path)
        case inspect.EnumType():
            return _common([pa.scalar(member.value).type for member in node.cls], path)
        case inspect.StructType() if node.cls.__struct_config__.omit_defaults:
            raise TypeError(
                f"the defaults of {path} would become null; pass a subclass with omit_defaults=False"
            )
        case inspect.StructType(array_like=False) | inspect.DataclassType() | inspect.TypedDictType():
            fields = {field.encode_name: convert(field.type, f".{field.name}") for field in node.fields}
            if isinstance(node, inspect.StructType) and node.tag_field:
                fields = {node.tag_field: pa.scalar(node.tag).type} | fields
            return pa.struct(fields)
        case inspect.DictType():
            return pa.map_(pa.string(), convert(node.value_type))
        case inspect.TupleType():
            return pa.list_(_common([convert(item) for item in node.item_types], path))
        case inspect.CollectionType():
            return pa.list_(convert(node.item_type))
        case _ if type(node) in _MSGSPEC_SCALARS:
            return _MSGSPEC_SCALARS[type(node)]
    raise _no_type(path)


def from_json_schema(schema: dict[str, Any]) -> pa.DataType:
    """Return the Arrow type for the JSON Schema of a type that pydantic decodes.

    Raises:
        TypeError: a field is recursive, untyped or of several types.
    """

    def convert(node: Any, path: str, parents: tuple[str, ...]) -> pa.DataType:
        match node:
            case {"$ref": reference} if reference not in parents:
                return convert(schema["$defs"][reference.rpartition("/")[2]], path, (*parents, reference))
            case {"anyOf": members} | {"oneOf": members}:
                return _common([convert(member, path, parents) for member in members], path)
            case {"enum": constants}:
                return _common([pa.scalar(constant).type for constant in constants], path)
            case {"properties": fields} if fields:
                return pa.struct({name: convert(f, f"{path}.{name}", parents) for name, f in fields.items()})
            case {"additionalProperties": item}:
                return pa.map_(pa.string(), convert(item, path, parents))
            case {"prefixItems": items}:
                return pa.list_(convert({"anyOf": items}, path, parents))
            case {"items": item}:
                return pa.list_(convert(item, path, parents))
            case {"format": name} if name in _FORMATS:
                return _FORMATS[name]
            case {"type": str(name)} if name in _SCALARS:
                return _SCALARS[name]
        raise _no_type(path)

    return convert(schema, "value", ())


def _common(types: list[pa.DataType], path: str) -> pa.DataType:
    schemas = [pa.schema({"member": each}) for each in types]
    try:
        return pa.unify_schemas(schemas, promote_options="permissive").types[0]
    except pa.ArrowException:
        raise _no_type(path) from None


def _no_type(path: str) -> TypeError:
    return TypeError(
        f"{path} is untyped, recursive or of several types, and a column needs one type; "
        "pass a class or a pyarrow.Schema with only the fields that you need"
    )
