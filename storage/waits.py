"""Sums up the time that a store has spent on reads from the disk, and on finding room for large rows."""

from __future__ import annotations

import threading
from collections.abc import Callable


class Waits:
    """Holds totals since the store was opened. Any thread may read them.

    Attributes:
        clock: returns monotonic seconds. Until the store's owner sets the clocks, no time passes.
        processor_clock: returns the seconds for which the calling thread has run.
        read_s: the time that threads have waited for the reads that they announced to the kernel.
        reads: the number of those waits. One wait covers several ranges of the file.
        large_write_s: the processor time for storing large log entries, most of which LMDB spends in its
            free list if the file is fragmented.
        large_writes: the number of those entries.
        scattered_commits: the commits that came early, because small changes had touched many pages.
    """

    def __init__(self) -> None:
        self.clock: Callable[[], float] = float
        self.processor_clock: Callable[[], float] = float
        self.read_s = self.large_write_s = 0.0
        self.reads = self.large_writes = self.scattered_commits = 0
        self._lock = threading.Lock()

    def add_read(self, began: float) -> None:
        """Count a wait that began at this time of ``clock``."""
        with self._lock:
            self.reads += 1
            self.read_s += self.clock() - began

    def add_large_write(self, began: float) -> None:
        """Count a write that began at this time of ``processor_clock``."""
        self.large_writes += 1
        self.large_write_s += self.processor_clock() - began
