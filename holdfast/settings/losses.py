"""Declares which changes of a setting remove or skip records."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple


class Loss(NamedTuple):
    """Holds a warning, and the test of an old and a new value that calls for it."""

    warning: str
    follows: Callable[[Any, Any], object]


def tightens(old: int, new: int) -> bool:
    """Tell whether a limit, which 0 turns off, is turned on or lowered."""
    return new > 0 and (old == 0 or new < old)


OLD_RECORDS = Loss("removes old records, read or not", tightens)
REPLACED_RECORDS = Loss("removes records that have a later record of their key", tightens)
TOMBSTONES = Loss("removes tombstones sooner, so slow readers miss deletions", lambda old, new: 0 < new < old)
KEYS = Loss("forgets idempotency keys, so late repeats are stored again", lambda old, new: new < old)
SOURCES = Loss("stops reading the topics that are no longer listed", lambda old, new: set(old) - set(new))
EXCLUDED = Loss("stops reading the topics that are now excluded", lambda old, new: set(new) - set(old))
FILTERED = Loss("skips the records that do not match, for good", lambda _, new: new)
FAILED = Loss("skips the records that cause an error", lambda _, new: new in ("skip", ""))
EARLIER = Loss("skips earlier records, unless the group has started", lambda _, new: new != "earliest")
