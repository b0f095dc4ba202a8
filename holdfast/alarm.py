"""A timer for loops that wait again after each message; a leaf module."""

from __future__ import annotations

import asyncio


class Alarm:
    """Sets an event no later than asked, and maybe sooner: whoever wakes looks at the time.

    A timer that rings soon enough is kept. To make one for each message and cancel it costs more than to
    wake once in vain.
    """

    __slots__ = ("_at", "_event", "_loop", "_timer")

    def __init__(self, event: asyncio.Event) -> None:
        self._event = event
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._at = 0.0

    def ring_by(self, at: float) -> None:
        """Have the event set by this time of the loop."""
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
        self._event.set()
