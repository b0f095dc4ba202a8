"""Tracks how long a member has had its leases, to enforce ``max_lease``.

The time in a worker's prefetch does not count. Members do not report when a call begins, so the time of a
prefetched record begins again with each outcome for which the record may have waited.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

#: Leases share a mark if they begin within this fraction of ``max_lease``.
_RESOLUTION = 1 / 64


@dataclass(slots=True)
class _Mark:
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
    """Keeps a few marks for all leases of a session, which are numbered in the order of their hand-out."""

    __slots__ = ("_has_claims", "_marks")

    def __init__(self) -> None:
        self._marks: deque[_Mark] = deque()
        #: The first mark covers the records that a returning member has kept, whose lease number is 0.
        self._has_claims = False

    def note(self, lease: int, now: float, longest: float, turns: int | None = None) -> None:
        """Note that ``lease`` begins now. ``longest`` is ``max_lease``, and ``_Mark`` explains ``turns``."""
        first, self._has_claims = now, self._has_claims or not lease
        if self._marks and now - self._marks[-1].first < longest * _RESOLUTION:
            merged = self._marks.pop()
            first, turns = merged.first, merged.turns if turns is None else turns
        self._marks.append(_Mark(lease, first, now, turns))

    def restart(self, lease: int | None, now: float, turns: int = 0) -> None:
        """Note the end of a call of a lease, or with None of the other stream, which has freed a slot.

        Args:
            turns: how many outcomes the records behind that call may wait for from now on.
        """
        if not (lease or self._has_claims):
            lease = None  # An ack without a lease number must not hide a hanging call for ever.
        for mark in self._marks:
            if mark.turns is None:
                continue
            if lease is not None and mark.lease >= lease:
                mark.start, mark.turns = now, turns
            elif mark.turns and mark.start < now:
                mark.start, mark.turns = now, mark.turns - 1

    def age_of(self, lease: int, now: float) -> float:
        """Return about how many seconds ago a lease began, or 0 if it is not tracked."""
        return next((now - mark.first for mark in self._marks if mark.lease >= lease), 0.0)

    def over(self, now: float, longest: float) -> int | None:
        """Return the newest lease that has ended since the last call, or None."""
        last = None
        while self._marks and self._marks[0].start + longest <= now:
            last, self._has_claims = self._marks.popleft().lease, False
        return last

    def next_over(self, longest: float) -> float | None:
        """Return when the next leases end."""
        return self._marks[0].start + longest if self._marks else None
