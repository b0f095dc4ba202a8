"""Decides which followers a leader may feed in batches, and how long their batches may wait.

With small records a follower's cost lies in the wake-up, the fsync and the turn, not in the bytes. A commit
needs only the fastest majority. So while nobody reads from a follower, the leader saves its work in two ways:

* The follower hears a new commit index once per interval, and so applies entries in batches.
* If the majority does not need the follower, it also gets its entries once per interval.

A follower with readers, on the other hand, hears each new commit index at once.

An acknowledgement still means fsynced on a majority. The price is bounded by ``LATEST`` intervals: a follower
without readers lags by that time, and a follower that stalls delays one commit by that time.
"""

from __future__ import annotations

from operator import attrgetter

from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.state import RaftState

#: A batch waits at most this many intervals. Normally it goes out with the first new entry after one
#: interval, which saves a turn of the engine and shows which follower acknowledges that entry first.
LATEST = 1.5

_DECISIVE_INDEX = attrgetter("decisive_index")


class Pacer:
    """Decides what ``Shipper`` may hold back from a follower."""

    def __init__(self, core: RaftState, roster: Roster) -> None:
        self._core = core
        self._roster = roster
        self._interval = core.settings.batch_interval
        self.enabled = self._interval > 0

    def deadline(self, follower: Follower) -> float:
        """Return the time at which a follower gets all that was held back, even if no entry comes."""
        return follower.updated_at + LATEST * self._interval

    def may_wait(self, follower: Follower, next_index: int, now: float, *, appended: bool) -> bool:
        """Tell whether the leader may postpone its next message to a follower.

        Args:
            appended: the leader has appended an entry in this turn of the engine.
        """
        core = self._core
        return (
            follower.unread
            and not follower.probing
            # Nothing is held back from a follower that is still catching up.
            and next_index > follower.updated_index
            and now < (follower.updated_at + self._interval if appended else self.deadline(follower))
            and core.journal.appended_bytes - follower.updated_bytes < core.settings.batch_bytes
        )

    def is_spare(self, follower: Follower) -> bool:
        """Tell whether faster voters make a majority without this follower."""
        counted = [f for f in self._roster.voters if f.connected and f.trusted and not f.joining]
        counted.sort(key=_DECISIVE_INDEX, reverse=True)
        return follower not in counted[: self._roster.majority - 1]

    def note_update(self, follower: Follower, now: float) -> None:
        """Begin a follower's next interval: nothing is held back from the follower now."""
        journal = self._core.journal
        follower.updated_at = now
        follower.updated_index = journal.last_index
        follower.updated_bytes = journal.appended_bytes
