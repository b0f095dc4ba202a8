"""Makes the JSON Schema of the values that publishing a Python type writes."""

from __future__ import annotations

from itertools import combinations
from typing import Any

import msgspec

from holdfast.common.payload_types import needs_pydantic, separate_members, without_alias
from holdfast.schemas.documents import refused, resolve, subschemas

#: Pydantic's patterns for ``Decimal`` begin with a lookahead, which brokers refuse.
_PYDANTIC_DECIMAL = "^(?!^[-+.]*$)"
_DECIMAL = r"^[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?$"
_TIME_FORMATS = {msgspec.inspect.DateTimeType: "date-time", msgspec.inspect.TimeType: "time"}


def document_of(kind: Any) -> dict[str, Any]:
    """Return the schema of a payload type.

    Raises:
        InvalidArgumentError: the type has no form in JSON, or is a union whose members look the same.
    """
    if kind in (None, bytes, str, bytes | None, str | None) or isinstance(kind, str | bytes):
        raise refused(
            f"must be a type that is published as JSON, or a JSON Schema as a dict, not {kind!r:.60}"
        )
    try:
        document = _generate(kind)
    except Exception as error:
        raise refused(f"cannot be made from {kind!r:.200}: {error}") from error
    for schema in subschemas(document):
        if schema.get("pattern", "").startswith(_PYDANTIC_DECIMAL):
            schema["pattern"] = _DECIMAL
        if len(schema.get("enum", ())) == 1:
            (schema["const"],) = schema.pop("enum")
    for schema in subschemas(document):
        # A tag with a default is always written, and without it a value would fit several members of a union.
        if tags := [name for name, field in schema.get("properties", {}).items() if _is_tag(field)]:
            schema["required"] = sorted({*schema.get("required", ()), *tags})
    _check_members_differ(document)
    return document


def _generate(kind: Any) -> dict[str, Any]:
    if not needs_pydantic(kind):
        members = separate_members(kind) or [without_alias(kind)]
        schemas, definitions = msgspec.json.schema_components(members)
        document: dict[str, Any] = schemas[0] if len(schemas) == 1 else {"anyOf": list(schemas)}
        if definitions:
            document["$defs"] = definitions
        for member, schema in zip(members, schemas, strict=True):
            _add_time_formats(document, schema, msgspec.inspect.type_info(member), set())
        return document
    from pydantic import TypeAdapter  # noqa: PLC0415  (the user's type has brought it)

    return TypeAdapter(kind).json_schema(mode="serialization")


def _add_time_formats(document: Any, schema: Any, info: Any, seen: set[tuple[int, int]]) -> None:
    """Mark the fields that hold times. msgspec describes a time whose zone is optional as any text."""
    if not isinstance(schema, dict) or (id(schema), id(info)) in seen:
        return
    seen.add((id(schema), id(info)))
    kinds = msgspec.inspect
    pairs: list[tuple[Any, Any]] = []
    if isinstance(info, kinds.Metadata):
        pairs = [(schema, info.type)]
    elif "$ref" in schema:
        pairs = [(resolve(document, schema["$ref"]), info)]
    elif "anyOf" in schema:
        pairs = [(member, info) for member in schema["anyOf"]]
    elif isinstance(info, kinds.UnionType):
        pairs = [(schema, member) for member in info.types]
    elif isinstance(info, kinds.CollectionType):
        pairs = [(schema.get("items"), info.item_type)]
    elif isinstance(info, kinds.DictType):
        pairs = [(schema.get("additionalProperties"), info.value_type)]
    elif hasattr(info, "fields") and (fields := schema.get("properties")):
        if getattr(info, "tag", None) is None or fields.get(info.tag_field) == {"enum": [info.tag]}:
            pairs = [(fields.get(field.encode_name), field.type) for field in info.fields]
    elif type(info) in _TIME_FORMATS and schema.get("type") == "string":
        schema["format"] = _TIME_FORMATS[type(info)]
    for pair in pairs:
        _add_time_formats(document, *pair, seen)


def _is_tag(field: Any) -> bool:
    return isinstance(field, dict) and "const" in field


def _check_members_differ(document: dict[str, Any]) -> None:
    members = [resolve(document, each["$ref"]) for each in document.get("anyOf", ()) if "$ref" in each]
    for first, second in combinations(members, 2):
        if "properties" in first and first["properties"] == second.get("properties"):
            raise refused(
                f"cannot tell {first.get('title')} from {second.get('title')}, and neither can a reader; "
                "give each a tag, such as the field `type: Literal['paid'] = 'paid'`"
            )
