"""Reads the drill's options from the environment. ``chaos/drills.md`` explains them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path
from typing import NamedTuple

from holdfast.chaos import released
from holdfast.chaos.cgroups import Limits
from holdfast.chaos.drills.variables import read_number, read_steps
from holdfast.cluster.levels import LATEST

_LOWEST_LEVEL = released.LEVEL_OF[released.LAST_RELEASE]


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

    @property
    def release(self) -> str | None:
        """Return the commit of the release that writes the data, or None if this checkout writes it."""
        return None if self.upgrades and self.level == LATEST else released.LAST_RELEASE


def read_options(variables: Mapping[str, str], steps: Collection[str]) -> Options:
    """Read the options. The chosen steps keep the order of ``steps``, because later ones remove data.

    Raises:
        InvalidArgumentError: a variable has a wrong value.
    """
    number = partial(read_number, variables)
    upgrades = bool(number("DRILL_UPGRADE", 1, 0, 1))
    highest = LATEST if upgrades else _LOWEST_LEVEL
    cgroup = variables.get("DRILL_CGROUP")
    return Options(
        data_bytes=number("DRILL_MB", 1_000, 10) * 10**6,
        keys=number("DRILL_KEYS", 200_000, 100),
        brokers=number("DRILL_BROKERS", 3, 1, 5),
        limits=Limits(number("DRILL_MEMORY_MIB", 512, 128) << 20),
        level=number("DRILL_LEVEL", highest, _LOWEST_LEVEL, highest),
        upgrades=upgrades,
        steps=read_steps(variables, steps),
        cgroup=Path(cgroup) if cgroup else None,
    )
