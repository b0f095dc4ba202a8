"""Limits how often a recurring condition is logged."""

from __future__ import annotations

from collections import deque

_MINUTE_S = 60.0


class LogLimit:
    """Lets so many lines of a kind pass in a minute."""

    def __init__(self, lines: int = 10) -> None:
        self._at: deque[float] = deque(maxlen=lines)

    def allows(self, now: float) -> bool:
        """Whether another line may be written; it then counts.

        Args:
            now: in seconds of a clock that never goes back.
        """
        if self.spent(now):
            return False
        self._at.append(now)
        return True

    def spent(self, now: float) -> bool:
        """Whether no other line may be written now."""
        return len(self._at) == self._at.maxlen and now - self._at[0] < _MINUTE_S
