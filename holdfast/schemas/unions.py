"""Tells the members of a union apart by their JSON types and tags."""

from __future__ import annotations

from collections import Counter
from typing import Any

from holdfast.schemas.documents import DEFINITIONS, TYPE_NAMES, children, constants, resolve, target

#: A validation error about this constant means that a value fits none of a union's untagged members.
NO_MEMBER = "\0no member"
_TYPES = TYPE_NAMES | {int: "number"}


def types_of(schema: Any, document: Any = None) -> set[str]:
    """Return the JSON types that a schema may allow. An integer counts as a number."""
    schema = target(document, schema)
    if names := schema.get("type"):
        return {name.replace("integer", "number") for name in ([names] if isinstance(names, str) else names)}
    if members := schema.get("anyOf") or schema.get("oneOf"):
        return {name for member in members for name in types_of(member, document)}
    return {_TYPES[kind] for kind in set(map(type, constants(schema))) or _TYPES}


def tags_of(schema: Any, document: Any = None) -> dict[str, list[Any]]:
    """Return the allowed values of each required field that has a list of them."""
    schema = target(document, schema)
    fields = schema.get("properties", {})
    required = fields.keys() & schema.get("required", ())
    return {
        name: values for name in sorted(required) if (values := constants(target(document, fields[name])))
    }


def are_disjoint(first: Any, second: Any) -> bool:
    """Tell whether types or tags show that no value fits both of two schemas without references."""
    if (shared := types_of(first) & types_of(second)) != {"object"}:
        return not shared
    ours, theirs = tags_of(first), tags_of(second)
    return any(all(each not in theirs[name] for each in ours[name]) for name in ours.keys() & theirs.keys())


def replace_unions(document: Any) -> None:
    """Replace each union of a document with conditions that allow the same values.

    To explain a union, the library collects all errors of all members. Under conditions, it stops at the
    first error of the one member that the value's type and tag choose.
    """
    # Visit only the parts that the root refers to, because only those are known to be free of cycles.
    reached, waiting = {}, [document]
    while waiting:
        if isinstance(schema := waiting.pop(), dict) and id(schema) not in reached:
            reached[id(schema)] = schema
            waiting += [child for keyword, _, child in children(schema) if keyword not in DEFINITIONS]
            waiting.append(resolve(document, schema.get("$ref", "#")))
    replacements = [
        (schema, keyword, _conditions(document, keyword, schema[keyword]))
        for schema in reached.values()
        for keyword in ("anyOf", "oneOf")
        if keyword in schema
    ]
    for schema, keyword, conditions in replacements:
        del schema[keyword]
        schema["allOf"] = [*schema.get("allOf", ()), *conditions]


def _conditions(document: Any, keyword: str, members: list[Any]) -> list[Any]:
    def one_of(group: list[Any]) -> Any:
        return group[0] if len(group) == 1 else {"if": {keyword: group}, "else": {"const": NO_MEMBER}}

    types = [types_of(member, document) for member in members]
    counts = Counter(name for names in types for name in names)
    if any(len(names) > 1 and counts[name] > 1 for names in types for name in names):
        return [one_of(members)]
    conditions: list[Any] = [{"type": sorted(counts)}]
    for names in sorted({tuple(sorted(each)) for each in types}):
        group = [member for member, own in zip(members, types, strict=True) if own == {*names}]
        rules = [one_of(group)]
        if names == ("object",) and len(group) > 1 and (found := _by_tag(document, group)):
            tag, groups = found
            rules = [{"required": [tag], "properties": {tag: {"enum": [v for each in groups for v in each]}}}]
            for values, tagged in groups.items():
                rules.append({"if": {"properties": {tag: {"enum": [*values]}}}, "then": one_of(tagged)})
        conditions.append({"if": {"type": [*names]}, "then": {"allOf": rules}})
    return conditions


def _by_tag(document: Any, members: list[Any]) -> tuple[str, dict[tuple[Any, ...], list[Any]]] | None:
    """Return the tag that divides the members into the most groups, and the groups by their values."""
    tags, found = [tags_of(member, document) for member in members], []
    for name in tags[0]:
        if all(name in each and {*map(type, each[name])} <= {str, int} for each in tags):
            groups: dict[tuple[Any, ...], list[Any]] = {}
            for member, each in zip(members, tags, strict=True):
                groups.setdefault(tuple(each[name]), []).append(member)
            if len(set().union(*groups)) == sum(map(len, groups)):
                found.append((name, groups))
    return max(found, key=lambda each: len(each[1]), default=None)
