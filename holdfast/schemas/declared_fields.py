"""Tells whether a schema declares a field, such as one that a condition reads."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from holdfast.schemas.documents import IN_PLACE, children, resolve


def undeclared_part(document: Any, path: Sequence[str | int]) -> tuple[str | int, ...]:
    """Return a path up to its first field that no member of a schema declares, or else an empty tuple.

    A schema that declares no fields at a place, as for a ``dict``, leaves all names below that place open.
    """
    candidates = [document]
    for depth, step in enumerate(path, 1):
        forms = [_forms(document, each) for each in {id(it): it for it in candidates}.values()]
        every = [form for each in forms for form in each]
        if isinstance(step, int):
            candidates = [
                child for it in every for key, _, child in children(it) if key in ("items", "prefixItems")
            ]
        elif not all(map(_declares_fields, forms)):
            return ()
        elif not any(
            step in form.get("properties", ()) or step in form.get("required", ()) for form in every
        ):
            return tuple(path[:depth])
        else:
            candidates = [form["properties"][step] for form in every if step in form.get("properties", ())]
        if not candidates:
            break
    return ()


def top_fields(document: Any) -> set[str]:
    """Return the names that any member of a schema declares for the fields of the whole value."""
    forms = _forms(document, document)
    return {name for form in forms for key in ("properties", "required") for name in form.get(key, ())}


def takes_other_names(document: Any) -> bool:
    """Tell whether a member of a schema is meant for fields that it does not name, as a ``dict`` is."""
    return any(
        form.get("patternProperties")
        or form.get("additionalProperties", False) is not False
        or form.get("unevaluatedProperties", False) is not False
        or (form.get("type") == "object" and not form.get("properties"))
        for form in _forms(document, document)
    )


def _declares_fields(forms: list[dict[str, Any]]) -> bool:
    # Patterns may match any name, and only the brokers' validator can run them safely.
    return any(it.get("properties") for it in forms) and not any(it.get("patternProperties") for it in forms)


def _forms(document: Any, schema: Any) -> list[dict[str, Any]]:
    """Return a schema and all those that apply to the same value, such as the members of a union."""
    found: dict[int, dict[str, Any]] = {}
    waiting = [schema]
    while waiting:
        if isinstance(form := waiting.pop(), dict) and id(form) not in found:
            found[id(form)] = form
            waiting += [child for keyword, _, child in children(form) if keyword in IN_PLACE]
            if "$ref" in form:
                waiting.append(resolve(document, form["$ref"]))
    return list(found.values())
