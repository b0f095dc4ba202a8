"""Feature levels: by which rules the entries of the log are applied.

Brokers of neighbouring releases replicate one log, and each of them must get the same state from each
entry. So the log itself says which rules hold: those of level 1, until a configuration entry raises the
level (``cluster/configuration.py``). An operation, a field or a row format that a release adds belongs to
the level of that release, and so does every correction of a rule and every limit that decides results. Below
that level all releases do what the first one did, whatever an entry holds.

A level is raised when all members can follow. Raising it ends the way back to releases that do not know it.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast.errors import FailedPreconditionError
from holdfast.storage import identity
from holdfast.storage.port import Writer


class Level(NamedTuple):
    """One set of rules.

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


#: Each level in order; what a release has used is never changed.
LEVELS = (
    Level(1, "0.1.0"),
    Level(2, "0.2.0"),
    Level(3, "0.3.0"),
    Level(4, "0.4.0"),
    Level(5, "0.5.0"),
    Level(6, "0.6.0"),
)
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


class Feature(NamedTuple):
    """Describes an operation or a field that a later level has brought.

    Attributes:
        needs: the subject and verb of the refusal below the level, such as "quotas need".
        field: the field of the request that the refusal names.
        harmless: values that mean the same as an absent field, so that they are dropped and not refused.
    """

    level: int
    needs: str
    field: str = ""
    harmless: tuple[object, ...] = ()

    def refusal(self, present: int) -> FailedPreconditionError:
        """Return the error for a cluster at level ``present``, in which an older release may take part."""
        release = level(self.level).release.removesuffix(".0")
        facts = {"field": self.field} if self.field else {}
        return FailedPreconditionError(
            f"{self.needs} feature level {self.level}, and the cluster is at level {present}; "
            f"once every broker runs release {release} or later: holdfast cluster upgrade",
            metadata=facts | {"level": str(present), "needed": str(self.level)},
        )
