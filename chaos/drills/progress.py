"""Tells a stall from slow progress, so that a busy machine fails no drill."""

from __future__ import annotations

import math
import time
from collections.abc import Callable


class Progress:
    """Follows a number that must rise. It has stalled after ``seconds`` without a new high."""

    def __init__(self, seconds: float, clock: Callable[[], float] = time.monotonic) -> None:
        self._seconds, self._clock = seconds, clock
        self._highest = -math.inf
        self._deadline = clock() + seconds

    def has_stalled(self, reached: float | None) -> bool:
        """Take the latest value, or None if it could not be read, and tell whether to give up."""
        if reached is not None and reached > self._highest:
            self._highest, self._deadline = reached, self._clock() + self._seconds
        return self._clock() > self._deadline
