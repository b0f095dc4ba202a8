"""Measures how long the engine waits for its disk, apart from what only looks like a slow disk.

A flush also takes long if the engine computes or waits for a processor meanwhile, or if it writes much. So
the meter subtracts both times of the processor, and counts a large flush by the mebibyte. For example, a
flush of 4 MiB that takes 200 ms, of which a CPU limit causes 120 ms, counts as 20 ms.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from statistics import median

from holdfast.cluster.ports import Clock, Load
from holdfast.cluster.raft.journal import StoreJournal
from holdfast.cluster.raft.settings import MIB
from holdfast.cluster.results import DiskTimes
from holdfast.common.disk_speed import LONG_COMMIT_SECONDS, SLOW_FLUSH_SECONDS, STARVED_SHARE
from holdfast.storage.port import Store

#: The usual flush is the median of this many.
FLUSHES = 15
#: The engine takes a sample at most once in this many seconds.
SAMPLE_INTERVAL = 1.0

#: The wait for a processor is judged over this many seconds, and the rarer long commits over that many.
_PROCESSOR_S, _LONG_COMMITS_S = 60.0, 600.0


class DiskMeter:
    """Times the engine's writes, on the engine's thread.

    Attributes:
        times: the result of the last sample. Any thread may read it.
        flushes: the number of flushes that have entered the median since the start.
    """

    def __init__(self, clock: Clock, load: Load, journal: StoreJournal, store: Store) -> None:
        self.times = DiskTimes()
        self.flushes = 0
        self._now = clock.monotonic
        self._load = load
        self._journal = journal
        self._store = store
        self._flushed_bytes = journal.appended_bytes
        # The initial zeros keep a few slow flushes at startup from raising the median.
        self._latest = deque([0.0] * FLUSHES, maxlen=FLUSHES)
        self._starved_s = load.starved_s()
        #: These hold the time and the total wait for a processor at each recent sample.
        self._samples = deque([(self._now(), self._starved_s)])
        #: These hold the end and the duration of each recent long commit.
        self._long: deque[tuple[float, float]] = deque()

    def flush(self, persist: Callable[[], None]) -> None:
        """Run and time a flush of the log."""
        appended = self._journal.appended_bytes
        size, self._flushed_bytes = appended - self._flushed_bytes, appended
        if self._store.is_scattered:
            # This flush commits many pages. Under load, a leader does that in every turn, whereas a follower
            # also flushes its new entries alone. Their medians would differ on equal disks.
            self.write(persist)
            return
        self._latest.append(self.write(persist) / max(1.0, size / MIB))
        self.flushes += 1

    def write(self, work: Callable[[], None]) -> float:
        """Run work that may commit the store, and return the seconds that it has waited for the disk."""
        load = self._load
        began, computed = self._now(), load.computed_s()
        work()
        ended = self._now()
        seconds = ended - began
        if seconds >= SLOW_FLUSH_SECONDS:
            # Asking for the wait costs too much for every flush. So the wait since the last question is
            # subtracted, which can only make the disk seem faster.
            seconds -= load.computed_s() - computed + self._newly_starved()
            if seconds >= LONG_COMMIT_SECONDS:
                self._long.append((ended, seconds))
        return max(0.0, seconds)

    def sample(self, now: float) -> None:
        """Renew ``times``, and forget what is too old."""
        samples, long = self._samples, self._long
        self._newly_starved()
        samples.append((now, self._starved_s))
        while samples[1][0] <= now - _PROCESSOR_S:
            samples.popleft()
        while long and long[0][0] <= now - _LONG_COMMITS_S:
            long.popleft()
        since, starved_before = samples[0]
        share = (self._starved_s - starved_before) / max(now - since, _PROCESSOR_S)
        self.times = DiskTimes(
            flush_s=median(self._latest) if share < STARVED_SHARE else 0.0,
            long_commits=len(long),
            longest_commit_s=max((seconds for _, seconds in long), default=0.0),
            starved_share=share,
        )

    def _newly_starved(self) -> float:
        """Return the wait for a processor since the last call. A failed reading is 0, and adds nothing."""
        before = self._starved_s
        self._starved_s = max(before, self._load.starved_s())
        return self._starved_s - before
