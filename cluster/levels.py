"""Defines the feature levels, which say by which rules the log's entries are applied.

Brokers of neighbouring releases replicate one log, and each of them must get the same state from each
entry. So the log itself says which rules hold: those of level 1, until a configuration entry raises the
level (``cluster/configuration.py``). An operation, a field or a row format that a release adds belongs to
the level of that release, and so does every correction of a rule and every limit that decides results. Below
that level all releases do what the first one did, whatever an entry holds.

A level is raised when all members can follow. Raising it ends the way back to releases that do not know it.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast.common.feature_levels import RELEASES
from holdfast.storage import identity
from holdfast.storage.port import Writer


class Level(NamedTuple):
    """Names one set of replicated rules.

    Attributes:
        release: the first release that knows it.
    """

    number: int
    release: str

    @property
    def format_version(self) -> int:
        """Return the format of a data directory whose log has this level.

        Each level has its own format, so that a release refuses the data of a level that it does not know.
        """
        return identity.format_of_level(self.number)


LEVELS = tuple(Level(number, release) for number, release in RELEASES.items())
FIRST = LEVELS[0].number
LATEST = LEVELS[-1].number


def level(number: int) -> Level:
    """Return the level of a number from ``FIRST`` to ``LATEST``."""
    return LEVELS[number - FIRST]


def mark_store(w: Writer, number: int) -> None:
    """Set the store's format, so that releases which do not know this level refuse to open it.

    Call it in the transaction that appends a configuration entry of another level than the one before, and
    in the one that truncates it, with the highest level that is left in the log.
    """
    found = level(number)
    identity.set_format(w, found.format_version, found.release)
