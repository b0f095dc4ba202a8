"""Estimates the work of checking a value, and refuses schemas for which it cannot.

The validator holds the GIL and cannot be interrupted, so the work has to be known beforehand. One step takes
up to 30 nanoseconds.
"""

from __future__ import annotations

import re
from collections import Counter
from functools import cached_property
from typing import Any

from holdfast.schemas.documents import DEFINITIONS, IN_PLACE, REPEATED, children, refused, resolve, subschemas
from holdfast.schemas.patterns import PatternCost, pattern_cost

#: A value that would take more steps counts as invalid, because checking it would stall the broker.
MAX_STEPS = 1_400_000
#: The limits of a schema's size. A definition counts once for each reference to it.
MAX_SUBSCHEMAS = 5_000
MAX_DEPTH = 64
#: These limits apply to all distinct patterns of a schema together.
MAX_PATTERNS, MAX_PATTERN_SIZE = 100, 3_000

_DRAFTS = ("draft/2020-12", "draft/2019-09", "draft-07")
_METASCHEMAS = {
    f"{scheme}://json-schema.org/{draft}/schema" for draft in _DRAFTS for scheme in ("http", "https")
}
_READS_TEXT = frozenset(
    {"pattern", "format", "minLength", "maxLength", "contentMediaType", "contentEncoding"}
)
#: The cost in steps of calling the validator, of parsing one element, and of the slowest keywords.
_CALL, _PARSE, _FORMAT, _UNIQUE, _FRACTION = 50, 6, 30, 10, 150
#: The cost in steps of building one error, and of copying one element into the error.
_ERROR, _COPY = 300, 10
_BYTES_PER_STEP = 8
#: ``multipleOf`` divides exactly, which takes this many steps for a number like 1e-300.
_LONG_FRACTION = 2_500
_LONG_NUMBER = re.compile(rb"[:,\[]\s*+-?(?:[\d.]{25}|[\d.]++[eE])")
#: The cost in steps of visiting one element while searching for the strings that slow patterns read.
_SEARCH = 8

#: A path into a JSON value. None stands for any item or field.
_Path = tuple[str | int | None, ...]


class Cost:
    """Adds up the rules that a schema applies to each path in a value.

    Raises:
        InvalidArgumentError: the schema is recursive or too large, or refers to another document.
    """

    def __init__(self, document: Any) -> None:
        self._has_unions = False
        self._document = document
        self._subschemas = 0
        self._patterns: dict[str, PatternCost] = {}
        self._slow_paths = Counter[_Path]()
        self._steps = Counter[_Path]()
        self._text_passes = Counter[_Path]()
        self._multiples = Counter[_Path]()
        self._rules = Counter[_Path]()
        self._required = Counter[_Path]()
        for count, schema in enumerate(subschemas(document), 1):
            self._check_scope(schema)
            if count > MAX_SUBSCHEMAS:
                raise refused(f"is too costly: it has more than {MAX_SUBSCHEMAS} subschemas")
        self._visit(document, (), (), 1)
        if len(self._patterns) > MAX_PATTERNS:
            raise refused(f"has {len(self._patterns)} different patterns, and the limit is {MAX_PATTERNS}")
        if (size := sum(each.size for each in self._patterns.values())) > MAX_PATTERN_SIZE:
            raise refused(
                f"is too costly: its patterns expand to more than {MAX_PATTERN_SIZE} characters; "
                "use maxLength in place of a repetition like {1,1000}"
            )
        # Subschemas and patterns share one limit, as a pattern's character compiles as slowly as a subschema.
        if self._subschemas + size > MAX_SUBSCHEMAS:
            raise refused(
                f"is too costly: its {self._subschemas} subschemas and the {size} characters of its patterns "
                f"are more than {MAX_SUBSCHEMAS} together"
            )
        self._per_value = _CALL + self._steps.total()
        self._per_element = _PARSE + _most_repeated(self._steps)
        self._passes = 1 + max(self._text_passes.values(), default=0)
        self._per_character = max(self._slow_paths.values(), default=0)

    def steps(self, data: bytes, values: int = 1) -> int:
        """Return the steps for so many values, whose JSON texts are joined in ``data``."""
        return self.base_steps(data, values) + len(data) * self._per_character

    def union_steps(self, value: bytes) -> int:
        """Return the further steps of explaining an invalid value, if the schema has a union.

        The validator then collects all errors of each alternative, and copies the failed part into each.
        """
        if not self._has_unions:
            return 0
        once, per_element, per_object, copies = self._errors
        elements = count_elements(value)
        errors = once + elements * per_element + value.count(b"{") * per_object
        return errors * _ERROR + copies * (elements * _COPY + len(value) // _BYTES_PER_STEP)

    @cached_property
    def _errors(self) -> tuple[int, int, int, int]:
        """Return the possible errors of a value, an element and an object, and the copies that they hold."""
        errors, by_depth = self._rules + self._required, Counter[int]()
        for path, count in errors.items():
            by_depth[len(path)] = max(by_depth[len(path)], count)
        return errors.total(), _most_repeated(self._rules), _most_repeated(self._required), by_depth.total()

    def recounted_steps(self, value: bytes) -> int:
        """Return ``base_steps`` without the commas and brackets in strings, plus the steps of this call."""
        structure = b"".join(value.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])
        return self.base_steps(structure.ljust(len(value))) + len(value) // 2

    def pattern_steps(self, value: Any, limit: int) -> int:
        """Return the steps of slow patterns for a decoded value, but stop counting above a limit."""
        steps = 0
        for path, per_character in self._slow_paths.items():
            found = [value]
            for name in path:
                steps += _SEARCH * sum(len(each) for each in found if isinstance(each, list | dict))
                if steps > limit:
                    return steps
                found = [part for each in found for part in _parts(each, name)]
            # If the path ends at an object, the pattern is matched against the object's field names.
            texts = ("".join(each) if isinstance(each, dict) else each for each in found)
            steps += per_character * sum(len(text) for text in texts if isinstance(text, str))
        return steps

    def base_steps(self, data: bytes, values: int = 1) -> int:
        """Return the part of ``steps`` that does not come from slow patterns."""
        text = len(data) * self._passes // _BYTES_PER_STEP
        steps = values * self._per_value + count_elements(data) * self._per_element + text
        if self._multiples and steps <= MAX_STEPS:
            steps += len(_LONG_NUMBER.findall(data)) * max(self._multiples.values()) * _LONG_FRACTION
        return steps

    def _check_scope(self, schema: dict[str, Any]) -> None:
        """Refuse the keywords that change what references and other keywords mean."""
        if "$schema" in schema and str(schema["$schema"]).rstrip("#") not in _METASCHEMAS:
            raise refused(f"has the $schema {schema['$schema']!r:.200}; use draft 2020-12, 2019-09 or 7")
        if "$dynamicRef" in schema or "$recursiveRef" in schema:
            raise refused("has a dynamic reference; use references like '#/$defs/Name'")
        if "$id" in schema and schema is not self._document:
            raise refused("has an $id below its root; remove it, and use references like '#/$defs/Name'")

    def _visit(self, schema: Any, path: _Path, parents: tuple[int, ...], times: int) -> None:
        self._subschemas += times
        self._steps[path] += times
        self._rules[path] += times
        if self._subschemas > MAX_SUBSCHEMAS:
            raise refused(f"is too costly: its references expand to more than {MAX_SUBSCHEMAS} subschemas")
        if not isinstance(schema, dict):
            return
        if id(schema) in parents:
            raise refused("is recursive; declare the recursive field as a plain dict or list")
        if len(parents) >= MAX_DEPTH:
            raise refused(f"is nested more than {MAX_DEPTH} levels deep")
        self._check_scope(schema)
        self._count_keywords(schema, path, times)
        parents = (*parents, id(schema))
        if "unevaluatedProperties" in schema or "unevaluatedItems" in schema:
            times *= 3  # The validator applies the other subschemas again, to learn what they cover.
        if "$ref" in schema:
            self._visit(resolve(self._document, schema["$ref"]), path, parents, times)
        for keyword, name, child in children(schema):
            if keyword == "patternProperties":
                self._count_pattern(str(name), path, times)
                self._text_passes[path] += times
            if keyword in IN_PLACE:
                self._has_unions |= keyword in ("anyOf", "oneOf")
                self._visit(child, path, parents, times)
            elif keyword not in DEFINITIONS:
                self._visit(child, (*path, None if keyword in REPEATED else name), parents, times)

    def _count_pattern(self, pattern: str, path: _Path, times: int) -> None:
        if pattern not in self._patterns:
            self._patterns[pattern] = pattern_cost(pattern)
        if steps := self._patterns[pattern].per_character:
            self._slow_paths[path] += times * steps

    def _count_keywords(self, schema: dict[str, Any], path: _Path, times: int) -> None:
        if not _READS_TEXT.isdisjoint(schema):
            self._text_passes[path] += times
        if "pattern" in schema:
            self._count_pattern(str(schema["pattern"]), path, times)
        if "format" in schema:
            self._steps[path] += times * _FORMAT
        if isinstance(schema.get("enum"), list):
            self._steps[path] += times * len(schema["enum"]) // 4
        if "multipleOf" in schema:
            self._steps[path] += times * _FRACTION
            self._multiples[path] += times
        if isinstance(schema.get("required"), list):
            self._required[path] += times * len(schema["required"])
        for keyword in ("dependentRequired", "dependencies"):
            if isinstance(schema.get(keyword), dict):
                names = sum(1 + len(each) for each in schema[keyword].values() if isinstance(each, list))
                self._steps[path] += times * names
                self._required[path] += times * names
        if "properties" in schema or "required" in schema:
            self._steps[*path, None] += times
        if schema.get("uniqueItems"):
            self._steps[*path, None] += times * _UNIQUE


def _most_repeated(counts: Counter[_Path]) -> int:
    """Return the highest count of a path that a value can have any number of times."""
    return max((count for path, count in counts.items() if None in path), default=0)


def _parts(value: Any, name: str | int | None) -> list[Any]:
    """Return what one step of a path selects in a decoded value."""
    if isinstance(value, dict):
        return [*value, *value.values()] if name is None else [value.get(name)]
    return value if isinstance(value, list) else []


def count_elements(data: bytes) -> int:
    """Return an upper bound of the number of items and fields in a JSON text."""
    return len(data) - len(data.translate(None, b",[{"))
