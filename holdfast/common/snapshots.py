"""Copies the arguments that a call reads later, because the caller may go on to change them."""

from __future__ import annotations

from collections.abc import MappingView, MutableMapping, MutableSequence, MutableSet
from copy import copy
from typing import TypeVar, cast

_T = TypeVar("_T")


def snapshot(value: _T) -> _T:
    """Return a shallow copy of a list, set, dict or view of a dict, and any other value as it is."""
    if isinstance(value, MappingView):
        return cast(_T, list(value))  # type: ignore[call-overload]
    return copy(value) if isinstance(value, MutableSequence | MutableSet | MutableMapping) else value
