"""A timer for loops that wait again after each message."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class Alarm:
    """Calls back no later than asked, and maybe sooner: the callback looks at the time.

    A timer that rings soon enough is kept. To make one for each message and cancel it costs more than to
    wake once in vain.
    """

    __slots__ = ("_at", "_callback", "_loop", "_timer")

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._at = 0.0  # of a time that has come, uvloop gives a handle that does not say when

    def ring_by(self, at: float) -> None:
        """Call back by this time of the loop."""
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
