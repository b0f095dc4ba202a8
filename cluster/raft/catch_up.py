"""Times a learner's progress in rounds, as section 4.2.1 of the Raft dissertation describes it."""

from __future__ import annotations

from math import inf


class CatchUp:
    """Times rounds. A round ends when the learner has all entries that the leader had at its start."""

    def __init__(self) -> None:
        self._target = 0
        self._began_at = -inf
        self._last_took = inf

    def acked(self, match_index: int, last_index: int, now: float) -> None:
        """Begin the next round if an ack ends the present one."""
        if match_index >= self._target:
            self._last_took = now - self._began_at
            self._target, self._began_at = last_index, now

    def round_time(self, now: float) -> float:
        """Return the seconds that the last round took, or those of the present round if it is longer."""
        return max(self._last_took, now - self._began_at)
