"""Notices when a thread begins to read cold data.

Asking the kernel about a small row costs several times as much as reading it from memory. So a thread
assumes that small rows are cached, until one of them has made it wait for the disk. It then asks before each
read, until it has found many rows in a row in memory.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable

#: A thread stops asking after it has found this many rows in a row in memory.
_CALMING_ROWS = 10_000
_MOST_BEGUN = 32


def _count_faults() -> Callable[[], int]:
    """Return a function that counts the pages for which its thread has waited. Only Linux tells."""
    count: Callable[[], int] = int
    if sys.platform == "linux":
        import resource  # noqa: PLC0415  (Windows lacks it, and its commands import the store)

        def count() -> int:
            return resource.getrusage(resource.RUSAGE_THREAD).ru_majflt

    return count


class FaultWatch(threading.local):
    """Holds the state of each thread for one file."""

    def __init__(self) -> None:
        #: Returns the number of pages for which this thread has waited.
        self.count = _count_faults()
        self._faults = self.count()
        #: This thread has read only the first page of these log entries, so a touch proves nothing of them.
        self.begun: deque[bytes] = deque(maxlen=_MOST_BEGUN)
        #: The thread asks the kernel about this many more rows.
        self.rows_to_ask = 0

    def is_alert(self) -> bool:
        """Tell whether this thread has met cold data lately."""
        if self.rows_to_ask <= 0 and (faults := self.count()) != self._faults:
            self._faults, self.rows_to_ask = faults, _CALMING_ROWS
        return self.rows_to_ask > 0

    def note(self, cached_rows: int, *, missed: bool) -> None:
        """Count the kernel's answers."""
        self.rows_to_ask = _CALMING_ROWS if missed else self.rows_to_ask - cached_rows
