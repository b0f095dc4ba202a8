"""Protects a cluster in which a broker of release 0.2, 0.3 or 0.4 can still take part.

Such a broker leads alone if it is one of two voters, and the other voter returns with another data directory.
It then assumes that nothing was decided without it. The rules here keep that assumption true while the number
of voters changes between two and three. They only ever ask for more than a majority, so they cannot make
Raft unsafe. From feature level 5 on, those releases are refused, and no rule of this module applies.
"""

from __future__ import annotations

from collections.abc import Container

from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.state import RaftState
from holdfast.common.feature_levels import APPLIED_REPORTS, PLAIN_MAJORITIES


class ReleasedPeers:
    """Adds conditions to commits, elections and removals below feature level 5."""

    def __init__(self, core: RaftState, roster: Roster) -> None:
        self._core = core
        self._roster = roster

    def commit_limit(self, committed: int) -> int:
        """Return the highest index that a leader may commit, if ``committed`` is its commit index so far.

        Until both of two voters have the entry that adds a third voter, every commit needs both.
        """
        core = self._core
        if pair := self._pair(committed):
            shared = min(map(core.match_index, pair))
            if shared < core.journal.configuration_index:
                return shared
        return core.journal.last_index

    def allow_election(self, granted: Container[str]) -> bool:
        """Tell whether a candidate has the votes that it needs beyond a majority.

        An old voter that has not heard of the third might lead alone, in a term in which the other two have
        elected a leader. So both old voters must vote until the addition of the third is committed.
        """
        return all(voter.node_id in granted for voter in self._pair(self._core.commit_index))

    def delay_removal(self, index: int) -> bool:
        """Tell whether a broker must keep running although its removal at ``index`` is committed.

        If two voters remain, one of release 0.2 to 0.4 relies on that broker until it applies the removal.
        """
        if not self._may_take_part or len(self._roster.voters) != 1:
            return False
        (other,) = self._roster.voters
        return other.hello.max_level >= APPLIED_REPORTS.level and other.applied_index < index

    @property
    def _may_take_part(self) -> bool:
        return self._roster.configuration.level < PLAIN_MAJORITIES.level

    def _pair(self, committed: int) -> list[Follower]:
        """While the addition of a third voter is uncommitted, return the old voters that are intact peers."""
        roster = self._roster
        if self._core.journal.configuration_index <= committed or not self._may_take_part:
            return []
        former = roster.former().voters
        if len(former) != 2 or len(roster.configuration.voters) != 3:
            return []
        return [voter for voter in roster.voters if voter.node_id in former and not voter.forgot]
