"""Brings schemas into one form, in which references, annotations and order make no difference."""

from __future__ import annotations

from copy import copy
from itertools import chain, combinations, product, starmap
from typing import Any

from holdfast.schemas.documents import DEFINITIONS, TYPE_NAMES, children, constants, resolve, to_text
from holdfast.schemas.unions import are_disjoint

_ANNOTATIONS = DEFINITIONS | {
    "title", "description", "default", "examples", "$comment", "discriminator",
    "deprecated", "readOnly", "writeOnly", "$id", "$anchor", "$schema",
}  # fmt: skip


class Rules(dict[str, Any]):
    """Holds the keywords of a subschema that affect values. Its attributes do not count for equality.

    Attributes:
        name: the name of the definition that it comes from.
        is_written: it is a constant with a default, which its type always writes.
        draft: the ``$schema`` keyword of its document, if there is one.
    """

    name = ""
    is_written = False
    draft: str | None = None


def normal_form(document: Any) -> Any:
    """Return the rules of a document that is not recursive, or False if it is the schema ``false``."""
    draft = document.get("$schema") if isinstance(document, dict) else None

    def convert(schema: Any) -> Any:
        if not isinstance(schema, dict):
            return Rules() if schema is True else schema
        if "$ref" in schema and "draft-07" in (draft or ""):
            schema = {"$ref": schema["$ref"]}  # This draft ignores the keywords beside a reference.
        rules = Rules({key: copy(rule) for key, rule in schema.items() if key not in _ANNOTATIONS})
        for keyword, name, child in list(children(rules)):
            if child is rules[keyword]:
                rules[keyword] = convert(child)
            else:
                rules[keyword][name] = convert(child)
        if reference := rules.pop("$ref", None):
            rules["allOf"] = [found := convert(resolve(document, reference)), *rules.get("allOf", ())]
            if found and found.keys() & {"properties", "prefixItems"}:
                found.name = reference.rpartition("/")[2]
        if len(rules) == 1 and len(only := rules.get("allOf", rules.get("anyOf", ()))) == 1:
            return only[0]
        rules.draft, rules.is_written = draft, {"const", "default"} <= schema.keys()
        if schema is document and "properties" in schema and str(schema.get("title", "")).isidentifier():
            rules.name = schema["title"]
        discriminator = schema.get("discriminator")
        _simplify(rules, discriminator.get("propertyName") if isinstance(discriminator, dict) else None)
        return rules

    return convert(document)


def _simplify(rules: Rules, tag: object) -> None:
    if (values := constants(rules)) and not {"const", "enum"} <= rules.keys():
        rules.pop("const", None)
        rules["enum"] = sorted(values, key=to_text)
        if all(TYPE_NAMES.get(type(each), "") == rules.get("type") for each in values):
            del rules["type"]
    if required := rules.pop("required", None):
        rules["required"] = sorted(required)
    if rules.keys() == {"type", "additionalProperties"} and rules["additionalProperties"] == {}:
        del rules["additionalProperties"]
    if "oneOf" in rules and "anyOf" not in rules:
        tagged = [[_requiring(tag, it) for it in _alternatives(each)] for each in rules["oneOf"]]
        if all(all(starmap(are_disjoint, product(*pair))) for pair in combinations(tagged, 2)):
            del rules["oneOf"]
            rules["anyOf"] = list(chain(*tagged))
    if "anyOf" in rules:
        members = {to_text(member): member for each in rules["anyOf"] for member in _alternatives(each)}
        rules["anyOf"] = [members[text] for text in sorted(members)]


def _requiring(tag: object, member: Any) -> Any:
    """Make a member require its union's tag, because a value without the tag could fit several members."""
    if not member or not isinstance(tag, str) or tag not in member.get("properties", ()):
        return member
    member = copy(member)
    member["required"] = sorted({tag, *member.get("required", ())})
    return member


def _alternatives(schema: Any) -> list[Any]:
    return list(schema["anyOf"]) if schema and schema.keys() == {"anyOf"} else [schema]
