"""Hands leadership over to another voter, once that voter has the whole log."""

from __future__ import annotations

from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.state import RaftState

#: How long a leader that hands over appends nothing, seconds.
_HOLD = 0.2


class HandOver:
    """Tracks the successor that a leader was asked for; on the engine's thread, but for ``ask``."""

    def __init__(self, core: RaftState, roster: Roster) -> None:
        self._core = core
        self._roster = roster
        #: Who is to lead instead of this node (empty: anybody), since when it is tried, and until when.
        self._successor: tuple[str, float, float] | None = None

    def ask(self, node_id: str, deadline: float) -> None:
        """Let another voter lead as soon as it has the whole log; from any thread."""
        self._successor = (node_id, self._core.clock.monotonic(), deadline)

    @property
    def holds_appends(self) -> bool:
        """Tell whether appends wait for a moment, so that the successor can get the whole log."""
        successor = self._successor
        return successor is not None and 0 <= self._core.clock.monotonic() - successor[1] < _HOLD

    def tick(self, now: float) -> None:
        """Ask the successor to stand for election if it has caught up."""
        successor = self._successor
        if successor is None:
            return
        node_id, began, deadline = successor
        if not self._core.leading or now >= deadline:
            self._successor = None
        elif now < began:
            return  # one that was asked may be about to win
        elif self.tell_successor(node_id) is not None or now >= began + _HOLD:
            # Appends go on until the next try.
            pause = now + self._core.settings.election_max
            self._successor = (node_id, pause, deadline) if pause < deadline else None

    def tell_successor(self, node_id: str = "") -> str | None:
        """Tell a voter that has the whole log to stand for election, and return its id."""
        if not self._core.leading:
            return None
        last = self._core.journal.last_index
        for follower in self._roster.voters:
            if (
                follower.connected
                and follower.trusted
                and not follower.joining
                and self._core.match_index(follower) == last
                and node_id in ("", follower.node_id)
            ):
                self._core.outbox.send(follower.node_id, self._core.envelope.timeout_now(self._core.term))
                return follower.node_id
        return None
