"""Keeps in memory what reports have derived from each flow's retry rows, and knows which rows changed since.

A group may have a million retry rows, and reading them all takes seconds. With this cache, a report reads
only the rows that differ between its snapshot and the snapshot of the previous report.

The store numbers the changes of retry rows. It notes a change before any reader can see it, and calls
``show`` once all new readers see it. A reader takes its ``Mark`` before it opens its snapshot. Two snapshots
can thus differ only in the rows that changed after the lower of their marks.
"""

from __future__ import annotations

import threading
from array import array
from bisect import bisect_right
from collections import deque
from contextlib import AbstractContextManager
from typing import NamedTuple
from weakref import WeakValueDictionary

#: A retry row's key is the key of its flow, followed by an offset of this many bytes.
_OFFSET_BYTES = 8
#: The cache knows the changes of the latest few periods. What was derived before them is dropped.
_PERIODS, _PERIOD_CHANGES = 8, 32_768

#: This maps each flow to the numbers of its changes, and to the offsets that they changed.
_Period = dict[bytes, tuple["array[int]", "array[int]"]]


class Derived(NamedTuple):
    """Holds what a reader has derived from a flow's rows, and the offsets whose rows may differ by now."""

    value: object
    changed: set[int]


class RetryCache:
    """Serves one store. Only the store's writer reports changes, but any thread may use a ``Mark``.

    Attributes:
        mark: the mark for a snapshot that is opened from now on.
    """

    def __init__(self) -> None:
        self.mark = Mark(self, 0)
        self._count = 0
        #: Each period comes with the number of the last change before it.
        self._periods: deque[tuple[int, _Period]] = deque([(0, {})], maxlen=_PERIODS)
        self._values: dict[bytes, tuple[int, object]] = {}
        self._lock = threading.Lock()
        #: Flows share no lock, because the event loop must not wait while a thread reads another flow.
        self._turns: WeakValueDictionary[bytes, threading.Lock] = WeakValueDictionary()

    def note(self, key: bytes) -> None:
        """Note that a retry row is about to be written or deleted."""
        flow = key[:-_OFFSET_BYTES]
        with self._lock:
            if self._count - self._periods[-1][0] >= _PERIOD_CHANGES:
                self._periods.append((self._count, {}))
                self._values = {at: it for at, it in self._values.items() if it[0] >= self._periods[0][0]}
            self._count += 1
            period = self._periods[-1][1]
            numbers, offsets = period.get(flow) or period.setdefault(flow, (array("Q"), array("Q")))
            numbers.append(self._count)
            offsets.append(int.from_bytes(key[-_OFFSET_BYTES:], "big"))

    def forget(self) -> None:
        """Note that any row is about to change, as when the store undoes a transaction."""
        with self._lock:
            self._count += 1
            self._periods = deque([(self._count, {})], maxlen=_PERIODS)
            self._values = {}

    def show(self) -> None:
        """Note that new readers see all changes so far."""
        if self.mark.number != self._count:
            self.mark = Mark(self, self._count)

    def _turn(self, flow: bytes) -> threading.Lock:
        with self._lock:
            return self._turns.setdefault(flow, threading.Lock())

    def _get(self, flow: bytes, number: int) -> Derived | None:
        with self._lock:
            derived_at, value = self._values.get(flow, (-1, None))
            if (since := min(derived_at, number)) < self._periods[0][0]:
                return None
            changed: set[int] = set()
            for _, period in self._periods:
                if (changes := period.get(flow)) is not None:
                    changed.update(changes[1][bisect_right(changes[0], since) :])
            return Derived(value, changed)

    def _put(self, flow: bytes, number: int, value: object) -> None:
        with self._lock:
            if number >= self._periods[0][0]:
                self._values[flow] = number, value


class Mark(NamedTuple):
    """Gives one snapshot access to the cache. The snapshot sees at least the first ``number`` changes."""

    cache: RetryCache
    number: int

    def turn(self, flow: bytes) -> AbstractContextManager[object]:
        """Return a lock to hold from ``get`` to ``put``, so that threads do not all read the same rows."""
        return self.cache._turn(flow)

    def get(self, flow: bytes) -> Derived | None:
        """Return what was last derived from a flow's rows, or None if they must all be read."""
        return self.cache._get(flow, self.number)

    def put(self, flow: bytes, value: object) -> None:
        """Keep what this snapshot's rows of a flow yield. Nobody may change the value afterwards."""
        self.cache._put(flow, self.number, value)
