"""Reads the options of drills from variables of the environment."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

from holdfast.chaos import released
from holdfast.errors import InvalidArgumentError


def read_number(
    variables: Mapping[str, str], name: str, default: int, lowest: int, highest: int = 10**9
) -> int:
    """Read a whole number.

    Raises:
        InvalidArgumentError: the value is no such number, or is out of range.
    """
    text = variables.get(name) or str(default)
    if not (text.isdecimal() and lowest <= int(text) <= highest):
        raise InvalidArgumentError(f"{name} is {text!r}; give a whole number from {lowest} to {highest}")
    return int(text)


def read_steps(variables: Mapping[str, str], steps: Collection[str]) -> tuple[str, ...]:
    """Return the steps that ``DRILL_STEPS`` names, or all of them, in the order of ``steps``.

    Raises:
        InvalidArgumentError: the variable names an unknown step.
    """
    chosen = variables.get("DRILL_STEPS", "").replace(",", " ").split() or steps
    if unknown := [name for name in chosen if name not in steps]:
        raise InvalidArgumentError(f"DRILL_STEPS names {unknown[0]!r}; the steps are {', '.join(steps)}")
    return tuple(name for name in steps if name in chosen)


def read_release(variables: Mapping[str, str], name: str) -> Path | None:
    """Return the tree of the commit that a variable names, or None for this checkout.

    Raises:
        MissingReleaseError: this checkout lacks the commit.
    """
    commit = variables.get(name)
    return released.source(released.LAST_RELEASE if commit == "last" else commit) if commit else None
