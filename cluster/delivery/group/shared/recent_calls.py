"""Remembers how the latest calls of a group's handlers ended."""

from __future__ import annotations

from collections import deque
from itertools import repeat, takewhile

from holdfast.common.places import PlaceById

_CALLS = 100


class RecentCalls:
    """Keeps the time of each call, and the place of its record if the call failed."""

    def __init__(self) -> None:
        self._calls: deque[tuple[float, PlaceById | None]] = deque(maxlen=_CALLS)

    def note(self, now: float, calls: int = 1, failed: PlaceById | None = None) -> None:
        """Add calls that have just ended."""
        self._calls.extendleft(repeat((now, failed), min(calls, _CALLS)))

    def since(self, time: float) -> list[tuple[float, PlaceById | None]]:
        """Return the calls after a time, or else all failures since the last success, if these are more."""
        in_a_row = list(takewhile(lambda call: call[1], self._calls))
        return max(in_a_row, [call for call in self._calls if call[0] > time], key=len)
