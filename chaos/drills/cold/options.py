"""Reads the drill's options from the environment. ``chaos/drills.md`` explains them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import NamedTuple

from holdfast.chaos import released
from holdfast.chaos.cgroups import Limits
from holdfast.cluster.levels import LATEST
from holdfast.errors import InvalidArgumentError

_LOWEST_LEVEL = released.LEVEL_OF[released.FIRST_STABLE]


class Options(NamedTuple):
    """Holds what one run does."""

    data_bytes: int
    keys: int
    brokers: int
    limits: Limits
    level: int
    upgrades: bool
    steps: tuple[str, ...]
    cgroup: Path | None


def read_options(variables: Mapping[str, str], steps: Collection[str]) -> Options:
    """Read the options. The chosen steps keep the order of ``steps``, because later ones remove data.

    Raises:
        InvalidArgumentError: a variable has a wrong value.
    """

    def number(name: str, default: int, lowest: int, highest: int = 10**9) -> int:
        text = variables.get(name) or str(default)
        if not (text.isdecimal() and lowest <= int(text) <= highest):
            raise InvalidArgumentError(f"{name} is {text!r}; give a whole number from {lowest} to {highest}")
        return int(text)

    chosen = variables.get("DRILL_STEPS", "").replace(",", " ").split() or steps
    if unknown := [name for name in chosen if name not in steps]:
        raise InvalidArgumentError(f"DRILL_STEPS names {unknown[0]!r}; the steps are {', '.join(steps)}")
    upgrades = bool(number("DRILL_UPGRADE", 1, 0, 1))
    highest = LATEST if upgrades else max(released.OF_LEVEL)
    cgroup = variables.get("DRILL_CGROUP")
    return Options(
        data_bytes=number("DRILL_MB", 1_000, 10) * 10**6,
        keys=number("DRILL_KEYS", 200_000, 100),
        brokers=number("DRILL_BROKERS", 3, 1, 5),
        limits=Limits(number("DRILL_MEMORY_MIB", 512, 128) << 20),
        level=number("DRILL_LEVEL", highest, _LOWEST_LEVEL, highest),
        upgrades=upgrades,
        steps=tuple(name for name in steps if name in chosen),
        cgroup=Path(cgroup) if cgroup else None,
    )
