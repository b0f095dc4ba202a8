"""Remembers roughly when a member could begin each delivery, so that the leader can name a hanging call."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from operator import itemgetter

_MAX_PERIODS = 48
_RESOLUTION_S = 1.0
_LONG_CALL_S = 30.0
_FIRST_LEASE = itemgetter(0)


class LeaseTimes:
    """Keeps a bounded list of periods: many for recent deliveries, and few for old ones."""

    __slots__ = ("_periods", "has_long_calls", "last_outcome")

    def __init__(self) -> None:
        #: This is the time of the member's last ack or failure, or else the time at which it joined.
        self.last_outcome = 0.0
        self.has_long_calls = False
        #: Each item covers consecutive leases, and holds (first lease, approximate start of the last lease).
        self._periods: list[tuple[int, float]] = []

    def note(self, lease: int, now: float) -> None:
        """Note that a lease begins now. Leases are numbered in ascending order."""
        periods = self._periods
        if periods and now // _RESOLUTION_S == periods[-1][1] // _RESOLUTION_S:
            return
        periods.append((lease, now))
        if len(periods) > _MAX_PERIODS:
            # Merge the two neighbouring periods whose merge causes the smallest relative error in age.
            ages = [now - time + _RESOLUTION_S for _, time in periods]
            at = min(range(1, len(periods) - 1), key=lambda i: ages[i - 1] / ages[i + 1])
            periods[at : at + 2] = [(periods[at][0], periods[at + 1][1])]

    def restart(self, lease: int, now: float) -> None:
        """Note the end of a call, for which the records of its lease and of later ones may have waited."""
        self.last_outcome = now
        self.has_long_calls = self.has_long_calls or now - (self.of(lease) or now) > _LONG_CALL_S
        del self._periods[bisect_left(self._periods, (lease,)) :]
        self.note(lease, now)

    def of(self, lease: int) -> float | None:
        """Return about when a lease began; None if it is older than the stream. Safe from any thread."""
        periods = self._periods.copy()
        at = bisect_right(periods, lease, key=_FIRST_LEASE)
        return periods[at - 1][1] if at else None
