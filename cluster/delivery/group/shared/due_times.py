"""Tells a group when to look at which partition, because a retry is due or a parking time is over."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from heapq import heappop, heappush

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.storage.retries import NEVER_US


class DueTimes:
    """Holds a sorted list of times for each partition, so that many of them come and go in one operation.

    A time stays until it has passed, even if its record has been settled.
    """

    def __init__(self) -> None:
        self._times: dict[PartitionKey, list[int]] = {}
        #: This heap has the first time of each partition, and some that were the first before.
        self._firsts: list[tuple[int, PartitionKey]] = []

    def __len__(self) -> int:
        return sum(map(len, self._times.values()))

    @property
    def first(self) -> int | None:
        """Return the earliest time, or None."""
        return self._firsts[0][0] if self._firsts else None

    def add(self, due_us: int, key: PartitionKey) -> None:
        """Add the time at which a record of a partition is due."""
        if due_us != NEVER_US:
            times = self._times.setdefault(key, [])
            at = bisect_left(times, due_us)
            if times[at : at + 1] != [due_us]:
                times.insert(at, due_us)
                if not at:
                    heappush(self._firsts, (due_us, key))

    def load(self, ascending: list[int], key: PartitionKey) -> None:
        """Replace the times of a partition that has just been opened."""
        if ascending:
            self._times[key] = ascending
            heappush(self._firsts, (ascending[0], key))

    def take(self, stamp_us: int) -> list[PartitionKey]:
        """Remove the times that have passed, and return their partitions."""
        due: list[PartitionKey] = []
        while self._firsts and self._firsts[0][0] <= stamp_us:
            key = heappop(self._firsts)[1]
            times = self._times.get(key, [])
            if passed := bisect_right(times, stamp_us):
                due.append(key)
                del times[:passed]
                if times:
                    heappush(self._firsts, (times[0], key))
                else:
                    del self._times[key]
        return due
