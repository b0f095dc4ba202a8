"""Decides when and how a broker learns that it was removed.

A leader normally sends the broker the log up to its removal. A broker that cannot get that entry learns of
its removal when a member refuses its next link (``greeting.py``).
"""

from __future__ import annotations

from collections.abc import Callable

from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.greeting import Greeting
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.state import RaftState

#: Brokers that know this feature level report how far they have applied the log.
_REPORTS_APPLIED = 4


class Departures:
    """Tells removed brokers of their removal; on the engine's thread."""

    def __init__(self, core: RaftState, roster: Roster, greeting: Greeting) -> None:
        self._core = core
        self._roster = roster
        self._greeting = greeting

    def withholds_entries(self, follower: Follower) -> bool:
        """Tell whether a leader sends no entries yet to a broker that is being removed.

        A broker that has its removal is not a candidate, refuses candidates with a shorter log, and exits
        when it learns of the commit.
        """
        index = follower.leaving_at
        return index > 0 and follower not in self._roster.voters and self._may_need_vote(index)

    def disconnect_removed(self, snapshot_index: Callable[[Follower], int]) -> None:
        """End the links of removed brokers that the log will not tell of their removal."""
        for follower in self._core.followers.values():
            if (
                follower.member is None
                and follower.connected
                and self._cannot_get_removal(follower, snapshot_index)
            ):
                follower.leaving_at = 0
                self._core.transport.disconnect(follower.node_id, "it was removed from the cluster")

    def _cannot_get_removal(self, follower: Follower, snapshot_index: Callable[[Follower], int]) -> bool:
        if follower.leaving_at:
            if not self._core.leading or self._core.next_index(follower) > self._core.journal.base_index:
                return False
            # The broker needs a snapshot, which skips the removal unless the snapshot is older.
            return follower.leaving_at <= snapshot_index(follower)
        # This node did not see the broker as a member, because the link began after the removal was appended.
        waits = self._core.leading and self._may_need_vote(self._core.journal.configuration_index)
        return not waits and self._greeting.was_removed(follower.hello)

    def _may_need_vote(self, index: int) -> bool:
        """Tell whether the voters that remain may still need the vote of the broker that ``index`` removes.

        One or two voters need it until they know that the removal is committed: after a crash of the only
        voter, or after one of two has lost its disk.
        """
        others = self._roster.voters
        if len(others) > 1:
            return False
        return self._core.commit_index < index or any(
            other.hello.max_level >= _REPORTS_APPLIED and other.applied_index < index for other in others
        )
