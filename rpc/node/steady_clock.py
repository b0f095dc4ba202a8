"""Delays large forward jumps of a clock, for jobs whose work cannot be undone."""

from __future__ import annotations

from holdfast.cluster.raft.log_clock import LARGE_JUMP_US


class SteadyClock:
    """Follows a clock, but accepts a large forward jump only after it has lasted ``wait_s`` seconds.

    Attributes:
        doubted_us: by how much the last reading was ahead of the result.
    """

    def __init__(self, wait_s: float) -> None:
        self.doubted_us = 0
        self._wait_s = wait_s
        #: The last reading that was accepted, and its monotonic time.
        self._believed: tuple[int, float] | None = None
        self._doubted_since: float | None = None

    def set(self, time_us: int, now: float) -> None:
        """Accept ``time_us`` as the correct time at the monotonic time ``now``."""
        self._believed, self._doubted_since, self.doubted_us = (time_us, now), None, 0

    def read(self, reading_us: int, now: float) -> int:
        """Return the reading or, while a large jump is not accepted yet, the time without that jump."""
        if self._believed is not None:
            believed_us, at = self._believed
            expected_us = believed_us + int((now - at) * 1_000_000)
            if reading_us - expected_us >= LARGE_JUMP_US:
                if self._doubted_since is None:
                    self._doubted_since = now
                if now - self._doubted_since < self._wait_s:
                    self.doubted_us = reading_us - expected_us
                    return expected_us
        self.set(reading_us, now)
        return reading_us
