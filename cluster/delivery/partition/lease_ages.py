"""Tracks how long a member has had its leases, to enforce ``max_lease``.

The time in a worker's prefetch does not count. Members do not report when a call begins, so the time of a
prefetched record begins again with each outcome for which the record may have waited.

Suppose that ``max_lease`` is 10 s, and that a member with two slots gets A, B and C in three deliveries. The
table shows when each lease expires::

    time  event                               A     B     C
       0  A is sent, and finds a free slot    10
       1  B is sent, and finds a free slot    10    11
       2  C is sent, and has to wait          10    11    12
       7  the ack of A arrives                      11    17
       9  the ack of C arrives                      11
      11  B expires, and loses an attempt

The ack of A restarts the time of C, which can only now begin. Otherwise C would have just 5 s for its call.
Neither ack restarts the time of B, which began at once. Otherwise quick calls in one slot could hide for ever
that the call in the other slot hangs.

A prefetched record usually waits only for its own and earlier deliveries. But a worker serves its ordered
partitions in turn, and shares its slots with a replay, so later deliveries can go first. ``turns`` limits how
often their outcomes restart a record's time: about once for each partition and each replayed record.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

#: Leases share a period if they begin within this fraction of ``max_lease``.
RESOLUTION = 1 / 64


@dataclass(slots=True)
class _Period:
    """Covers consecutive leases.

    Attributes:
        lease: the last of the leases.
        first: when the first of the leases began.
        start: the latest time at which their records may have begun.
        turns: how many more outcomes of later leases, or of the other stream, the records may wait for. It is
            None if the records began at once.
    """

    lease: int
    first: float
    start: float
    turns: int | None


class Ages:
    """Keeps a few periods for all leases of a session, which are numbered in the order of their hand-out."""

    __slots__ = ("_has_claims", "_periods")

    def __init__(self) -> None:
        self._periods: deque[_Period] = deque()
        #: The first period covers the records that a returning member has kept, whose lease number is 0.
        self._has_claims = False

    def note(self, lease: int, now: float, longest: float, turns: int | None = None) -> None:
        """Note that ``lease`` begins now. ``longest`` is ``max_lease``; ``_Period`` explains ``turns``."""
        first, self._has_claims = now, self._has_claims or not lease
        if self._periods and now - self._periods[-1].first < longest * RESOLUTION:
            merged = self._periods.pop()
            first, turns = merged.first, merged.turns if turns is None else turns
        self._periods.append(_Period(lease, first, now, turns))

    def restart(self, lease: int | None, now: float, turns: int = 0, *, was_leased: bool = True) -> None:
        """Note the end of a call of a lease, or with None of the other stream, which has freed a slot.

        Args:
            turns: how many outcomes the records behind that call may wait for from now on.
            was_leased: False if the call's records had lost their lease in a seek. The leader then counted
                that call's slot as empty, so even the records that seemed to begin at once have waited.
        """
        if not (lease or self._has_claims):
            lease = None  # An ack without a lease number must not hide a hanging call for ever.
        for period in self._periods:
            if period.turns is None and was_leased:
                continue
            if lease is not None and period.lease >= lease:
                period.start, period.turns = now, turns
            elif period.turns and period.start < now:
                period.start, period.turns = now, period.turns - 1
            elif lease is None and not was_leased:
                period.start = now

    def age_of(self, lease: int, now: float) -> float:
        """Return about how many seconds ago a lease began, or 0 if it is not tracked."""
        return next((now - period.first for period in self._periods if period.lease >= lease), 0.0)

    def over(self, now: float, longest: float) -> int | None:
        """Return the newest lease that has ended since the last call, or None."""
        last = None
        while self._periods and self._periods[0].start + longest <= now:
            last, self._has_claims = self._periods.popleft().lease, False
        return last

    def next_over(self, longest: float) -> float | None:
        """Return when the next leases end."""
        return self._periods[0].start + longest if self._periods else None
