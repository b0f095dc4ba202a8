"""Limits how often a recurring condition is logged."""

from __future__ import annotations

from collections import deque


class LogLimit:
    """Allows a fixed number of log lines of one kind per period, which is a minute by default."""

    def __init__(self, lines: int = 10, seconds: float = 60.0) -> None:
        self._seconds = seconds
        self._at: deque[float] = deque(maxlen=lines)

    def allows(self, now: float) -> bool:
        """Tell whether a line may be written at the monotonic time ``now``, and count it if so."""
        if self.spent(now):
            return False
        self._at.append(now)
        return True

    def spent(self, now: float) -> bool:
        """Tell whether this period's lines are used up."""
        return len(self._at) == self._at.maxlen and now - self._at[0] < self._seconds
