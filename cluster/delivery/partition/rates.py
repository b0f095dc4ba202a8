"""Limits rates by the generic cell rate algorithm (GCRA, ITU-T I.371): one time for each tenant or group."""

from __future__ import annotations

from collections.abc import Hashable
from itertools import islice
from typing import NamedTuple

#: At most this many rates are tracked. Beyond that, the least recently served tenant or group is forgotten,
#: and can get one extra burst.
MOST_RATED = 100_000


class Rate(NamedTuple):
    """Holds the seconds between two records (0 means no limit), and how many may come at once."""

    interval: float
    burst: int

    @classmethod
    def of(cls, records: int, seconds: int) -> Rate:
        """Return a rate whose burst is a tenth of a second's records, and at least one."""
        return cls(seconds / records if records else 0.0, max(1, records // (10 * seconds)))


class RateHistory:
    """Tracks how much of its rate each tenant, or each group, has used."""

    def __init__(self) -> None:
        #: This maps each name to the time from which it may have a whole burst again. The least recently
        #: served name comes first.
        self.due: dict[Hashable, float] = {}

    def time_of(self, name: Hashable, rate: Rate, now: float, records: int = 1) -> float:
        """Return the time from which the rate allows this many records, up to a burst."""
        return self.due.get(name, now) - (rate.burst - records) * rate.interval

    def spend(self, name: Hashable, rate: Rate, now: float, records: int = 1) -> None:
        """Count delivered records."""
        due = self.due
        due[name] = max(due.pop(name, now), now) + records * rate.interval
        # Each call adds at most one entry and evicts up to two, so expired entries cannot pile up.
        for oldest in list(islice(due, 2)):
            if due[oldest] > now and len(due) <= MOST_RATED:
                break
            del due[oldest]
