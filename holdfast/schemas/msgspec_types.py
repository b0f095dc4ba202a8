"""Corrects the schemas that msgspec generates, so that they agree with its encoder and decoder."""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, Flag
from typing import Any

import msgspec
from msgspec import inspect

from holdfast.schemas import scalars
from holdfast.schemas.documents import resolve
from holdfast.schemas.payload_types import is_enum, separate_members, without_alias

_TIME_FORMATS = {inspect.DateTimeType: "date-time", inspect.TimeType: "time"}


def generate(kind: Any, *, legacy: bool) -> dict[str, Any]:
    """Return the schema of a type, or with ``legacy`` the one that release 0.5 began with."""
    members = separate_members(kind) or [without_alias(kind)]
    schemas, definitions = msgspec.json.schema_components(members, schema_hook=_enum_schema)
    document: dict[str, Any] = schemas[0] if len(schemas) == 1 else {"anyOf": list(schemas)}
    if definitions:
        document["$defs"] = definitions
    roots = list(zip(schemas, inspect.multi_type_info(members), strict=True))
    for schema, info in _pairs(document, roots, positions=not legacy):
        if not legacy:
            _correct(schema, info)
        elif type(info) in _TIME_FORMATS and schema.get("type") == "string":
            schema["format"] = _TIME_FORMATS[type(info)]
    return document


def _enum_schema(kind: type) -> dict[str, Any]:
    """Describe an enum that msgspec takes for a custom type; see ``is_enum``."""
    if not (isinstance(kind, type) and issubclass(kind, Enum)):
        raise NotImplementedError
    return {"enum": sorted(each.value for each in kind)}


def _correct(schema: dict[str, Any], info: Any) -> None:
    match info, schema.get("type"):
        case inspect.DateTimeType() | inspect.TimeType(), "string":
            schema |= scalars.time_schema(_TIME_FORMATS[type(info)], seconds=True, zone=info.tz)
        case inspect.TimeDeltaType(), "string":
            schema |= scalars.duration_schema(years=False)
        case inspect.DecimalType(), "string":
            del schema["format"]
            schema |= scalars.decimal_schema({"allow_inf_nan": True})
        case inspect.StrType(), "string":
            scalars.translate_pattern(schema, python_re=True)
        case inspect.EnumType(cls=kind), _ if issubclass(kind, Flag):
            if schema.get("enum") == sorted(each.value for each in kind):
                del schema["enum"]
                schema |= scalars.flag_schema(kind)
        case inspect.DictType(key_type=key), "object":
            schema["propertyNames"] = _key_schema(key, schema.get("propertyNames", {}))
        case inspect.StructType(cls=kind), "object" if kind.__struct_config__.omit_defaults:
            # With omit_defaults, msgspec does not write a constant field that has a default. Drop the default
            # from the schema, or the field would be treated as always written.
            for field in schema["properties"].values():
                if len(field.get("enum", ())) == 1:
                    field.pop("default", None)


def _key_schema(key: inspect.Type, generated: dict[str, Any]) -> dict[str, Any]:
    if is_enum(key) and not issubclass(key.cls, Flag):
        return {"enum": [each.value for each in key.cls]}
    match key:
        case inspect.Metadata():
            return _key_schema(key.type, generated)
        case inspect.StrType() | inspect.AnyType():
            scalars.translate_pattern(generated, python_re=True)
            return generated
        case inspect.IntType():
            return {"type": "integer"}
        case inspect.LiteralType():
            return {"enum": list(key.values)}
    return {scalars.RULES: {"keys": type(key).__name__}}


def _pairs(document: Any, waiting: list[tuple[Any, Any]], *, positions: bool) -> Iterator[tuple[Any, Any]]:
    """Yield each subschema with the types that it may describe. A union has one type of each JSON kind."""
    seen = set()
    while waiting:
        schema, info = waiting.pop()
        if not isinstance(schema, dict) or (id(schema), id(info)) in seen:
            continue
        seen.add((id(schema), id(info)))
        fields, items = schema.get("properties", {}), schema.get("prefixItems", []) if positions else []
        if isinstance(info, inspect.Metadata):
            waiting.append((schema, info.type))
        elif "$ref" in schema:
            waiting.append((resolve(document, schema["$ref"]), info))
        elif "anyOf" in schema:
            waiting += [(member, info) for member in schema["anyOf"]]
        elif isinstance(info, inspect.UnionType):
            waiting += [(schema, member) for member in info.types]
        elif isinstance(info, inspect.CollectionType):
            waiting.append((schema.get("items"), info.item_type))
        elif isinstance(info, inspect.TupleType):
            waiting += zip(items, info.item_types, strict=False)
        elif hasattr(info, "fields"):
            tag = getattr(info, "tag", None)
            if tag is not None and (items[0] if items else fields.get(info.tag_field)) != {"enum": [tag]}:
                continue
            if isinstance(info, inspect.NamedTupleType) or getattr(info, "array_like", False):
                waiting += zip(items[tag is not None :], (field.type for field in info.fields), strict=False)
            elif fields:
                waiting += [(fields.get(field.encode_name), field.type) for field in info.fields]
                yield schema, info
        else:
            if isinstance(info, inspect.DictType):
                waiting.append((schema.get("additionalProperties"), info.value_type))
            yield schema, info
