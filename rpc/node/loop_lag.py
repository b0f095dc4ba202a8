"""Measures how late the event loop runs a timer, which tells whether the loop is saturated.

Processor time does not tell that. The loop shares the interpreter with the engine, so it can be full at half
a core. But the more work waits, the longer each iteration of the loop takes.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from statistics import median_low

#: A loop is saturated from this lag on. The alert ``HoldfastLeaderSaturated`` has the same limit.
SATURATED_SECONDS = 0.015

_INTERVAL_SECONDS = 0.25
_WINDOW_SECONDS = 60
#: One late timer stands for at most this many intervals, so that a paused process does not look saturated.
_MAX_INTERVALS = 8


class LoopLag:
    """Keeps the lags of the last minute. Their median ignores a burst, such as the members' return.

    Args:
        held_back: returns the seconds for which a member has waited for the ``FetchBudget``. That wait counts
            as lag, because the budget keeps timers punctual even on a saturated loop.

    Attributes:
        seconds: the median lag. Any thread may read it.
    """

    def __init__(self, held_back: Callable[[], float] = lambda: 0.0) -> None:
        self._held_back = held_back
        self.seconds = 0.0
        size = round(_WINDOW_SECONDS / _INTERVAL_SECONDS)
        self._lags = deque([0.0] * size, maxlen=size)

    @property
    def is_saturated(self) -> bool:
        """Tell whether the loop has been behind for most of the last minute."""
        return self.seconds >= SATURATED_SECONDS

    async def watch(self, clock: Callable[[], float] = time.monotonic) -> None:
        """Measure the running loop until the task is cancelled."""
        while True:
            due = clock() + _INTERVAL_SECONDS
            await asyncio.sleep(_INTERVAL_SECONDS)
            self.add(max(0.0, clock() - due))

    def add(self, lag: float) -> None:
        """Note a timer's lag, also for the intervals that it has overrun."""
        intervals = min(1 + round(lag / _INTERVAL_SECONDS), _MAX_INTERVALS)
        self._lags.extend([max(lag, self._held_back())] * intervals)
        self.seconds = median_low(self._lags)
