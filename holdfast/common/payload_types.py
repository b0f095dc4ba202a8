"""Decides whether msgspec or pydantic reads and writes a payload type."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import is_dataclass
from functools import reduce
from operator import or_
from types import UnionType
from typing import Annotated, Any, NewType, Union, get_args, get_origin, get_type_hints

import msgspec
from typing_extensions import is_typeddict


def needs_pydantic(kind: Any) -> bool:
    """Tell whether values of this type are decoded by pydantic, and not by msgspec."""
    if any(map(is_pydantic, type_parts(kind))):
        return True
    try:
        members = separate_members(kind) or [kind]
        return any(is_pydantic(custom) for member in members for custom in custom_types(member))
    except Exception:  # noqa: BLE001  (annotations can fail with anything; then msgspec's own message is best)
        return False


def is_pydantic(kind: Any) -> bool:
    """Tell whether a type or an annotation is pydantic's."""
    if hasattr(kind, "__pydantic_validator__") or hasattr(kind, "__get_pydantic_core_schema__"):
        return True
    return any(
        (getattr(each, "__module__", None) or "").partition(".")[0] in ("pydantic", "annotated_types")
        for each in (kind, type(kind))
    )


def type_parts(kind: Any, within: tuple[Any, ...] = ()) -> Iterator[Any]:
    """Yield a type and, recursively, its arguments: four types for ``list[Order] | None``.

    Args:
        within: the aliases that are being expanded, because an alias may refer to itself.
    """
    yield kind
    alias: Any = get_origin(kind) or kind
    if _is_alias(alias) and alias not in within:
        yield from type_parts(alias.__value__, (*within, alias))
    for part in get_args(kind):
        yield from type_parts(part, within)


def bare_type(kind: Any) -> Any:
    """Strip aliases, ``NewType`` and ``Annotated`` from a type."""
    if _is_alias(kind):
        return bare_type(kind.__value__)
    if isinstance(kind, NewType):
        return bare_type(kind.__supertype__)
    return bare_type(kind.__origin__) if get_origin(kind) is Annotated else kind


def without_alias(kind: Any) -> Any:
    """Resolve the aliases of a type and of a union's members, because msgspec does not know the backport."""
    if _is_alias(kind):
        return without_alias(kind.__value__)
    if get_origin(kind) in (Union, UnionType) and any(map(_is_alias, get_args(kind))):
        return reduce(or_, map(without_alias, get_args(kind)))
    return kind


def separate_members(kind: Any) -> list[Any]:
    """Return the members of a union that msgspec takes only one by one, or else an empty list.

    msgspec tells structs apart by their tags, but not dataclasses or typed dictionaries.
    """
    kind = bare_type(without_alias(kind))
    members = get_args(kind) if get_origin(kind) in (Union, UnionType) else ()
    classes = [get_origin(each) or each for each in map(bare_type, members)]
    plain = sum(is_dataclass(each) or is_typeddict(each) for each in classes)
    structs = sum(hasattr(each, "__struct_config__") for each in classes)
    return list(members) if plain and plain + structs > 1 else []


def _is_alias(kind: Any) -> bool:
    """Tell whether a ``type`` statement, or its backport in typing_extensions, made this object."""
    return type(kind).__name__ == "TypeAliasType"


def custom_types(kind: Any) -> set[Any]:
    """Return the classes within a type that msgspec cannot decode."""
    return {custom.cls for custom in _customs(msgspec.inspect.type_info(kind))}


def _customs(info: Any, seen: set[int] | None = None) -> Iterator[msgspec.inspect.CustomType]:
    """Yield the nested types that msgspec does not know, or would only half honour: pydantic's."""
    seen = set() if seen is None else seen
    if isinstance(info, msgspec.inspect.CustomType):
        yield info
    elif isinstance(info, list | tuple):
        for each in info:
            yield from _customs(each, seen)
    elif isinstance(info, msgspec.inspect.Type | msgspec.inspect.Field):
        if id(info) in seen:
            return  # a type that holds itself
        seen.add(id(info))
        if isinstance(info, msgspec.inspect.DataclassType) and is_pydantic(info.cls):
            yield msgspec.inspect.CustomType(info.cls)
            return
        fields = getattr(info, "cls", None)
        for hint in get_type_hints(get_origin(fields) or fields or object, include_extras=True).values():
            # Of what a field is annotated with, msgspec keeps only what is its own.
            yield from map(msgspec.inspect.CustomType, filter(is_pydantic, type_parts(hint)))
        for field in info.__struct_fields__:
            yield from _customs(getattr(info, field), seen)
