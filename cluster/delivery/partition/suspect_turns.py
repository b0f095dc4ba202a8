"""Shares a member's time between suspects that were lost while they ran alone, and other records."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from holdfast.cluster.delivery.partition.retrying import Retry

#: After a slow suspect, other records go first for a time between these bounds, in seconds. Quicker suspects
#: follow each other at once.
_MIN_REST, _MAX_REST = 10.0, 600.0
#: Suspects go before other records until this many of their retries have failed. After that, other records go
#: first for a while after each crash, so that repeated crashes do not starve them. The retries of all
#: suspects add up, because one suspect crashes a member while another waits for its backoff.
_FAILED_RETRIES = 2


@dataclass(slots=True)
class SuspectTurns:
    """Lets other records go first for as long as the last suspects have taken."""

    #: If true, the leader must still check whether a suspect has caused downtime before this member joined.
    #: If so, other records go before suspects for a while.
    is_new: bool = True
    #: When the member was sent its last suspect.
    began: float | None = None
    _spent: float = 0.0
    _until: float = 0.0

    def rest_after_crashes(self, suspects: Iterable[Retry], stamp_us: int, now: float) -> float:
        """Rest for the downtime if these suspects keep killing members; return the seconds, or 0.

        Members that live shorter than a rest would never get those records. So the last crash counts only
        for a while, which each failed retry makes four times as long.
        """
        killers = [row for row in suspects if row.attempts and not row.width]
        if (failed := sum(row.attempts - 1 for row in killers)) < _FAILED_RETRIES:
            return 0.0
        downtime = (stamp_us - max(row.stored_due_us for row in killers)) / 1_000_000
        if downtime >= _MIN_REST * 4 ** min(failed, 8):
            return 0.0
        self._rest(downtime, now)
        return self._until - now

    def _rest(self, seconds: float, now: float) -> None:
        """Give other records priority for as many seconds as suspects have taken, within the bounds."""
        self._until, self._spent = now + min(max(seconds, _MIN_REST), _MAX_REST), 0.0

    def rests(self, now: float) -> bool:
        """Tell whether other records have priority over suspects now. The member must hold no suspect."""
        if self.began is not None:
            self._spent, self.began = self._spent + now - self.began, None
            if self._spent >= _MIN_REST:
                self._rest(self._spent, now)
        return now < self._until
