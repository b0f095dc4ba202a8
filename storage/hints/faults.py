"""Notices when a thread begins to read cold data.

Asking the kernel about a small row costs several times as much as reading it from memory. So a thread
assumes that small rows are cached, until one of them has made it wait for the disk. It then asks before each
read, until it has found many rows in a row in memory.
"""

from __future__ import annotations

import sys
import threading

#: A thread stops asking after it has found this many rows in a row in memory.
_CALMING_ROWS = 10_000

if sys.platform == "linux":
    from resource import RUSAGE_THREAD, getrusage

    def _major_faults() -> int:
        return getrusage(RUSAGE_THREAD).ru_majflt

else:
    _major_faults = int


class FaultWatch(threading.local):
    """Holds the state of each thread for one file."""

    def __init__(self) -> None:
        self._faults = _major_faults()
        #: The thread asks the kernel about this many more rows.
        self.rows_to_ask = 0

    def is_alert(self) -> bool:
        """Tell whether this thread has met cold data lately."""
        if self.rows_to_ask <= 0 and (faults := _major_faults()) != self._faults:
            self._faults, self.rows_to_ask = faults, _CALMING_ROWS
        return self.rows_to_ask > 0

    def note(self, cached_rows: int, *, missed: bool) -> None:
        """Count the kernel's answers."""
        self.rows_to_ask = _CALMING_ROWS if missed else self.rows_to_ask - cached_rows
