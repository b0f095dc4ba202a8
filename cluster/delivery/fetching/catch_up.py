"""Paces the cursors of a group that has just been loaded.

A cursor begins at the floor, and has to pass each failed record to queue it for its retry. That takes
longer than loading the record, so a group passes only some of them at a time, and then rests.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.cluster.delivery.partition.flow import Flow

#: A step and its rest take this many seconds for each failed record, of which the work takes most.
_SECONDS_PER_RECORD = 16e-6
#: Retries wait for the cursors at most this many seconds, because cursors move only when a member fetches.
_MOST_AWAITED = 1.0


class CatchUp:
    """Counts the failed records that a group's cursors pass.

    Args:
        per_step: the group rests after this many records. A flow that has begun may pass all of its own.

    Attributes:
        rests_until: when the cursors may go on, or None if they may now.
        awaited_until: until when retries and a named replay wait for the cursors, or None if they do not.
            Only the first rest begins that wait.
    """

    def __init__(self, per_step: int) -> None:
        self.rests_until: float | None = None
        self.awaited_until: float | None = None
        self._has_rested = False
        self._per_step = per_step
        self._passed = 0

    def count(self, records: int, now: float) -> None:
        """Count failed records that a cursor has passed, and begin a rest after enough of them."""
        self._passed += records
        if self._passed > self._per_step:
            self.rests_until, self._passed = now + self._passed * _SECONDS_PER_RECORD, 0
            if not self._has_rested:
                self._has_rested, self.awaited_until = True, now + _MOST_AWAITED

    @property
    def is_awaited(self) -> bool:
        """Tell whether retries and a named replay should still wait for the cursors.

        A lone worker that keeps crashing causes one load after another. If nothing waited, that worker would
        only ever get the retries of the first partitions, or the records of the replay.
        """
        return self.awaited_until is not None

    def end_fetch(self, flows: Iterable[Flow]) -> bool:
        """End the wait if a fetch has left no failed record ahead of a cursor, and tell whether it has."""
        if not self.is_awaited or self.rests_until is not None or any(flow.hides_suspects for flow in flows):
            return False
        self.awaited_until = None
        return True

    def end_wait(self, now: float) -> bool:
        """End a wait whose time is over, and tell whether there was one. A replay must then fetch again."""
        if self.awaited_until is None or now < self.awaited_until:
            return False
        self.awaited_until = None
        return True

    def end_rest(self, now: float) -> bool:
        """End a rest whose time is over, and tell whether there was one. A member must then fetch again."""
        if self.rests_until is None or now < self.rests_until:
            return False
        self.rests_until = None
        return True
