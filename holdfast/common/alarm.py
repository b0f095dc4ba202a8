"""Provides a timer for loops that wait again after each message."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class Alarm:
    """Calls back at the requested time or sooner, so the callback must check the time.

    An earlier timer is kept, because one needless wake-up costs less than a new timer for each message.
    """

    __slots__ = ("_at", "_callback", "_loop", "_timer")

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._at = 0.0  # The time is kept here, because uvloop's handle for a past time does not report it.

    def ring_by(self, at: float) -> None:
        """Schedule the callback for ``at`` on the event loop's clock, unless an earlier timer is set."""
        if self._timer is not None:
            if self._at <= at:
                return
            self._timer.cancel()
        self._timer, self._at = self._loop.call_at(at, self._ring), at

    def cancel(self) -> None:
        """Drop the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _ring(self) -> None:
        self._timer = None
        self._callback()
