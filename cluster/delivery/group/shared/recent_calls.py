"""Remembers how the latest calls of a group's handlers ended."""

from __future__ import annotations

from collections import deque
from itertools import repeat, takewhile
from typing import TypeAlias

from holdfast.common.places import PlaceById

_CALLS = 100

_Call: TypeAlias = tuple[float, PlaceById | None]


class RecentCalls:
    """Keeps the time of each call, and the place of its record if the call failed or postponed it."""

    def __init__(self) -> None:
        #: Postponed calls are left out here, because many of them would hide that all other calls fail.
        self._calls: deque[_Call] = deque(maxlen=_CALLS)
        self._with_postponed: deque[_Call] = deque(maxlen=_CALLS)

    def note(self, now: float, calls: int = 1, failed: PlaceById | None = None) -> None:
        """Add calls that have just succeeded or failed."""
        calls = min(calls, _CALLS)
        self._calls.extendleft(repeat((now, failed), calls))
        self._with_postponed.extendleft(repeat((now, None), calls))

    def note_postponed(self, now: float, place: PlaceById) -> None:
        """Add a call that has just postponed or parked its record."""
        self._with_postponed.appendleft((now, place))

    def since(self, time: float) -> list[_Call]:
        """Return the calls after a time, or else all failures since the last success, if these are more."""
        return _latest(self._calls, time)

    def postponed_since(self, time: float) -> list[_Call]:
        """Return the latest calls as ``since`` does, but with places for the postponed calls only."""
        return _latest(self._with_postponed, time)


def _latest(calls: deque[_Call], time: float) -> list[_Call]:
    in_a_row = list(takewhile(lambda call: call[1], calls))
    return max(in_a_row, [call for call in calls if call[0] > time], key=len)
