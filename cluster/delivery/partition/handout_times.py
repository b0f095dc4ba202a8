"""Remembers roughly when a member could begin each delivery, so that the leader can name a hanging call."""

from __future__ import annotations

from bisect import bisect_left, bisect_right

_MAX_MARKS = 48
_RESOLUTION_S = 1.0
_LONG_CALL_S = 30.0


class HandoutTimes:
    """Keeps a bounded list of (lease, time) marks: many for recent deliveries, and few for old ones."""

    __slots__ = ("_marks", "has_long_calls", "last_outcome")

    def __init__(self) -> None:
        #: This is the time of the member's last ack or failure, or else the time at which it joined.
        self.last_outcome = 0.0
        self.has_long_calls = False
        #: Each item covers consecutive leases, and holds (first lease, approximate start of the last lease).
        self._marks: list[tuple[int, float]] = []

    def note(self, lease: int, now: float) -> None:
        """Note that a lease begins now. Leases are numbered in ascending order."""
        marks = self._marks
        if marks and now // _RESOLUTION_S == marks[-1][1] // _RESOLUTION_S:
            return
        marks.append((lease, now))
        if len(marks) > _MAX_MARKS:
            # Merge the two neighbouring periods whose merge causes the smallest relative error in age.
            ages = [now - time + _RESOLUTION_S for _, time in marks]
            at = min(range(1, len(marks) - 1), key=lambda i: ages[i - 1] / ages[i + 1])
            marks[at : at + 2] = [(marks[at][0], marks[at + 1][1])]

    def restart(self, lease: int, now: float) -> None:
        """Note the end of a call, for which the records of its lease and of later ones may have waited."""
        self.last_outcome = now
        self.has_long_calls = self.has_long_calls or now - (self.of(lease) or now) > _LONG_CALL_S
        del self._marks[bisect_left(self._marks, (lease,)) :]
        self.note(lease, now)

    def of(self, lease: int) -> float | None:
        """Return about when a lease began; None if it is older than the stream. Safe from any thread."""
        marks = self._marks.copy()
        at = bisect_right(marks, lease, key=lambda mark: mark[0])
        return marks[at - 1][1] if at else None
