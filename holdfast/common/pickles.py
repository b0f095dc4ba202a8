"""Loads the pickles of an earlier release, in which a class had fewer fields."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields
from typing import Any, TypeVar

_T = TypeVar("_T")


def loads_older_pickles(cls: type[_T]) -> type[_T]:
    """Give the last fields of a frozen dataclass with slots their defaults if a pickle lacks them.

    Such a pickle is a list of values. Python would leave the other fields unset, so even ``repr`` would fail.
    """
    cls.__setstate__ = _set_state  # type: ignore[attr-defined]
    return cls


def _set_state(self: Any, state: Sequence[object]) -> None:
    for at, field in enumerate(fields(self)):
        object.__setattr__(self, field.name, state[at] if at < len(state) else field.default)
