"""Collects JSON Schemas as the named schemas of one document, in draft 7, which AsyncAPI builds on."""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Any

from holdfast.schemas.documents import BY_NAME, DEFINITIONS, children, resolve, subschemas, to_text
from holdfast.schemas.scalars import COMPUTED, RULES

#: These keywords are dropped. AsyncAPI redefines ``discriminator``; the others matter only in the original.
_DROPPED = DEFINITIONS | {"$schema", "$id", "$comment", "discriminator", RULES, COMPUTED}


def unused_name(wanted: str, taken: Container[str]) -> str:
    """Return a name that is not taken, and that needs no escapes in a reference."""
    name = plain = re.sub(r"[^A-Za-z0-9._-]+", "_", wanted) or "_"
    number = 1
    while name in taken:
        number += 1
        name = f"{plain}_{number}"
    return name


class NamedSchemas:
    """Holds schemas that refer to each other by name. Equal schemas share a name.

    Args:
        prefix: what precedes a name in a reference.
    """

    def __init__(self, prefix: str) -> None:
        self.by_name: dict[str, Any] = {}
        self._prefix = prefix
        self._names: dict[str, str] = {}

    def add(self, document: Any, schema: Any, name: str) -> dict[str, str]:
        """Add a part of a document and all that it refers to, and return a reference to that part."""
        identity = _with_references(document, schema)
        if identity not in self._names:
            # Reserve the name before converting, because a recursive type refers to itself.
            self._names[identity] = name = unused_name(name, self.by_name)
            self.by_name[name] = {}
            self.by_name[name] = self._convert(document, schema)
        return {"$ref": self._prefix + self._names[identity]}

    def _convert(self, document: Any, schema: Any) -> Any:
        if not isinstance(schema, dict):
            return schema
        result = {keyword: rule for keyword, rule in schema.items() if keyword not in _DROPPED}
        converted: dict[str, dict[str | int, Any]] = {}
        for keyword, place, child in children(result):
            converted.setdefault(keyword, {})[place] = self._convert(document, child)
        for keyword, parts in converted.items():
            if isinstance(schema[keyword], list):
                result[keyword] = list(parts.values())
            else:
                result[keyword] = parts if keyword in BY_NAME else parts[""]
        if "prefixItems" in result:
            result["items"], result["additionalItems"] = result.pop("prefixItems"), result.get("items", True)
        for keyword in ("dependentRequired", "dependentSchemas"):
            if keyword in result:
                result["dependencies"] = result.get("dependencies", {}) | result.pop(keyword)
        if (pointer := result.pop("$ref", None)) is None:
            return result
        reference = self.add(document, resolve(document, pointer), pointer.rpartition("/")[2])
        # Draft 7 ignores the keywords beside a reference.
        if not result or "draft-07" in document.get("$schema", ""):
            return reference
        return result | {"allOf": [reference, *result.get("allOf", ())]}


def _with_references(document: Any, schema: Any) -> str:
    """Return the text of a schema and of all that it refers to, without the rest of its document."""
    found: dict[str, Any] = {}
    waiting = [("", schema)]
    while waiting:
        pointer, part = waiting.pop()
        if pointer not in found:
            if isinstance(part, dict):
                part = {keyword: rule for keyword, rule in part.items() if keyword not in _DROPPED}
            found[pointer] = part
            pointers = [each["$ref"] for each in subschemas(part) if "$ref" in each]
            waiting += [(each, resolve(document, each)) for each in pointers]
    return to_text(found)
