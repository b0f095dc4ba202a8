"""Decides when and how a broker learns that it was removed.

A leader normally sends the broker the log up to its removal. A broker that cannot get that entry learns of
its removal when a member refuses its next link (``greeting.py``).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast.cluster.raft.followers import Follower

if TYPE_CHECKING:
    from holdfast.cluster.raft.core import RaftCore

#: Brokers that know this feature level report how far they have applied the log.
_REPORTS_APPLIED = 4


def withholds_removal(core: RaftCore, follower: Follower) -> bool:
    """Tell whether a leader sends no entries yet to a broker that is being removed.

    A broker that has its removal is not a candidate, refuses candidates with a shorter log, and exits when it
    learns of the commit.
    """
    index = follower.leaving_at
    return index > 0 and follower not in core.roster.voters and _may_need_vote(core, index)


def disconnect_removed(core: RaftCore) -> None:
    """End the links of removed brokers that the log will not tell of their removal."""
    for follower in core.followers.values():
        if follower.member is None and follower.connected and _cannot_get_removal(core, follower):
            follower.leaving_at = 0
            core.transport.disconnect(follower.node_id, "it was removed from the cluster")


def _cannot_get_removal(core: RaftCore, follower: Follower) -> bool:
    if follower.leaving_at:
        if not core.leading or core.next_index(follower) > core.journal.base_index:
            return False
        # The broker needs a snapshot, which skips the removal unless the snapshot is older.
        backlog = core.snapshots.backlog(follower)
        return follower.leaving_at <= (core.applied_index if backlog is None else backlog.start)
    # This node did not see the broker as a member, because the link began after the removal was appended.
    waits = core.leading and _may_need_vote(core, core.journal.configuration_index)
    return not waits and core.greeting.was_removed(follower.hello)


def _may_need_vote(core: RaftCore, index: int) -> bool:
    """Tell whether the voters that remain may still need the vote of the broker that ``index`` removes.

    One or two voters need it until they know that the removal is committed: after a crash of the only voter,
    or after one of two has lost its disk.
    """
    others = core.roster.voters
    if len(others) > 1:
        return False
    return core.commit_index < index or any(
        other.hello.max_level >= _REPORTS_APPLIED and other.applied_index < index for other in others
    )
