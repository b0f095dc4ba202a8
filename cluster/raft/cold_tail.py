"""Deletes a follower's conflicting entries only after a thread has loaded them.

For example, a leader loses power with many uncommitted entries, and returns as a follower. Those entries are
cold then. The follower confirms no entry from the conflict on, as if the leader had sent none. It asks for
them again only after the load, when it refuses the leader's next heartbeat.
"""

from __future__ import annotations

from concurrent.futures import Future
from typing import NamedTuple

from holdfast.cluster import events
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.state import RaftState


class _Conflict(NamedTuple):
    """Holds a log index at which the leader of ``leader_term`` has no entry of ``entry_term``."""

    index_in_log: int
    entry_term: int | None
    leader_term: int
    load: Future[None]


class ColdTail:
    """Remembers one conflict during the load of its entries."""

    def __init__(self, core: RaftState, roster: Roster) -> None:
        self._core, self._roster = core, roster
        self._conflict: _Conflict | None = None

    @property
    def is_waiting(self) -> bool:
        """Tell whether entries that conflict with the present leader's log wait for their load."""
        conflict, core = self._conflict, self._core
        # A later leader may have these very entries, and this follower may have confirmed them to it.
        return (
            conflict is not None
            and core.term == conflict.leader_term
            and core.journal.term(conflict.index_in_log) == conflict.entry_term
        )

    def puts_off(self, index: int, leader_term: int) -> bool:
        """Tell whether the entries from a conflict on must stay for now, and have cold ones loaded."""
        journal = self._core.journal
        if self._conflict is None and (load := self._core.disk_reads.load_tail(index, journal.last_index)):
            self._conflict = _Conflict(index, journal.term(index), leader_term, load)
        return self._conflict is not None

    def tick(self) -> None:
        """Delete the entries once they are loaded, if they still conflict."""
        if self._conflict is None or not self._conflict.load.done():
            return
        if self.is_waiting:
            self._truncate(self._conflict.index_in_log)
        self._conflict = None

    def _truncate(self, index: int) -> None:
        core, journal = self._core, self._core.journal
        if core.emit is not None:
            core.emit(events.LogTruncated(index, journal.last_index))
        journal.deleteEntriesFrom(index - journal.base_index)
        self._roster.refresh()
