"""Decides whether a reader of one schema can read what was written under another."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import jsonschema_rs
from jsonschema_rs import canonical

from holdfast.schemas.documents import IN_PLACE, parse, resolve, subschemas, to_text
from holdfast.schemas.validator import OPTIONS

_ANNOTATIONS = ("title", "description", "default", "examples", "$comment", "discriminator")


def can_read(reader: str, writer: str) -> bool:
    """Tell whether the reader's schema provably allows all values of the writer's.

    Writers are assumed to send only the fields that they declare. Otherwise a new optional field would be a
    breaking change, because an old value could hold anything under that name.
    """
    wide, narrow = _rules(reader), _rules(writer)
    if to_text(wide) == to_text(narrow):
        return True
    _close(narrow)
    try:
        found = jsonschema_rs.canonicalize(wide, **OPTIONS).covers(
            jsonschema_rs.canonicalize(narrow, **OPTIONS)
        )
    except (ValueError, canonical.CanonicalizationError):
        return False
    return found == canonical.Containment.YES


def differences(old: str, new: str) -> Iterator[str]:
    """Yield the changes of types and fields that may explain why a new schema cannot read old values."""
    before, after = _objects(old), _objects(new)
    if len(before) == len(after) == 1:
        before = dict(zip(after, before.values(), strict=True))
    for name, was in before.items():
        if (now := after.get(name)) is None:
            yield f"{name} is gone"
            continue
        for field in sorted({*now.get("required", ())} - {*was.get("required", ())}):
            yield f"{name}.{field} is now required"
        for field, rules in was["properties"].items():
            if now["properties"].get(field, rules) != rules:
                yield f"{name}.{field} has changed"


def _rules(text: str) -> Any:
    document = parse(text)
    for schema in subschemas(document):
        for keyword in _ANNOTATIONS:
            schema.pop(keyword, None)
    return document


def _objects(text: str) -> dict[str, dict[str, Any]]:
    document = _rules(text)
    named = {"value": document, **document.get("$defs", {})} if isinstance(document, dict) else {}
    return {name: each for name, each in named.items() if isinstance(each, dict) and "properties" in each}


def _close(document: Any) -> None:
    """Forbid undeclared fields in each object that one subschema describes alone.

    Closing the parts of an ``allOf`` would leave no valid value, and then any change would pass.
    """
    waiting = [document]
    while waiting:
        if not isinstance(schema := waiting.pop(), dict):
            continue
        parts = schema.keys() & {
            *IN_PLACE,
            "$ref",
            "properties",
            "required",
            "minProperties",
            "dependentRequired",
            "items",
        }
        if parts == {"$ref"}:
            # The definition is copied, because another place may combine it with more fields.
            schema["allOf"] = [parse(to_text(resolve(document, schema.pop("$ref"))))]
            waiting += schema["allOf"]
        elif parts in ({"anyOf"}, {"oneOf"}):
            schema["anyOf"] = schema.pop(parts.pop())
            waiting += schema["anyOf"]
        elif parts <= {"properties", "required", "items"}:
            fields = schema.get("properties", {})
            if "properties" in schema and fields.keys() >= {*schema.get("required", ())}:
                schema.setdefault("additionalProperties", schema.get("unevaluatedProperties", False))
            waiting += [*fields.values(), *schema.get("prefixItems", ())]
            waiting += [schema.get("items"), schema.get("additionalProperties")]
