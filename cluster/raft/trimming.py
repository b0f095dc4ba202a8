"""Decides how much of the applied log a broker keeps for its peers.

* Every broker keeps a short tail, for peers that restart.
* The leader keeps more for followers that lag, and for those that get a snapshot.
* Every broker keeps what the standbys lack, because any of them may lead when a standby returns, and a
  snapshot between sites is expensive. The leader names that index in its appends.
"""

from __future__ import annotations

import logging

from holdfast.cluster import events
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.snapshots import Snapshots
from holdfast.cluster.raft.state import RaftState

logger = logging.getLogger(__name__)

#: The log is trimmed in steps of about this many entries, so that the index at which the log begins is
#: written only now and then.
_STEP = 256


class Trimming:
    """Computes the index up to which the log may be trimmed."""

    def __init__(self, core: RaftState, snapshots: Snapshots) -> None:
        self._core = core
        self._snapshots = snapshots
        self._step = min(core.settings.keep_entries, _STEP)
        #: This is the last ``standby_index`` (the slowest standby's position) that another leader sent. Until
        #: one arrives, assume that the standbys need the whole log.
        self._leader_index = core.journal.base_index
        #: The last ``standby_index`` of any leader, which may have been this broker.
        self._announced = self._leader_index

    def target(self) -> int:
        """Return the new base of the log, or the present base if there is too little to trim."""
        core = self._core
        settings, journal = core.settings, core.journal
        base = journal.base_index
        applied = min(journal.stored_applied, journal.durable_index)
        target = min(applied, max(applied - settings.keep_entries, journal.index_behind(settings.keep_bytes)))
        if target - base < self._step:
            return base
        if core.leading:
            for follower in core.followers.values():
                if follower.standby:
                    backlog = self._snapshots.backlog(follower)
                    extra = 0 if backlog is None else backlog.snapshot_bytes
                    target = min(target, self._standby_limit(self._position(follower), extra))
                elif follower.fed:
                    target = min(
                        target, self._laggard_limit(follower, applied), self._backlog_limit(follower)
                    )
        elif self._standbys():
            target = min(target, self._standby_limit(self._announced))
        return target if target - base >= self._step else base

    def announce_standby_index(self) -> int:
        """Note and return the position of the slowest standby that needs no snapshot, or else 0."""
        base = self._core.journal.base_index
        reached = [index for standby in self._standbys() if (index := self._position(standby)) >= base]
        self._announced = min(reached) if reached else 0
        return self._announced

    def hear_standby_index(self, index: int) -> None:
        """Note the index that the leader has announced."""
        self._leader_index = self._announced = index

    def report_left_behind(self, old_base: int) -> None:
        """Warn of each standby whose next entry this leader has just trimmed."""
        core = self._core
        for standby in self._standbys():
            if core.leading and old_base <= self._position(standby) < core.journal.base_index:
                if core.emit is not None:
                    core.emit(events.StandbyLeftBehind(standby.node_id))
                logger.warning(
                    "the standby %s lacks more of the log than this broker has space to keep; "
                    "it will need a full copy of the data",
                    standby.node_id,
                    extra={"peer": standby.node_id},
                )

    def _standbys(self) -> list[Follower]:
        return [follower for follower in self._core.followers.values() if follower.standby]

    def _position(self, standby: Follower) -> int:
        """Return the index after which a standby needs the log, as far as this leader knows."""
        if standby.confirmed_term == self._core.term:
            known = standby.reached_index
        else:
            known = max(standby.reached_index, self._leader_index)
        return max(known, self._snapshots.sending_index(standby))

    def _standby_limit(self, position: int, extra_bytes: int = 0) -> int:
        """Return the highest index that may be trimmed for a standby at ``position``.

        The kept log never takes more space than it leaves free. A log with a gap is useless to the standby,
        so nothing is kept for a standby that needs more.
        """
        core = self._core
        journal = core.journal
        maximum = min(core.settings.keep_bytes_for_laggards + extra_bytes, core.spare_room)
        if not maximum or position < max(journal.base_index, journal.index_behind(maximum)):
            return journal.last_index
        # Keep ``_step`` more entries, because a crash can make the standby forget its latest commit index.
        return position - self._step

    def _laggard_limit(self, follower: Follower, applied: int) -> int:
        """Return the highest index that may be trimmed for a follower of the active site."""
        core = self._core
        return max(
            core.match_index(follower),
            applied - core.settings.keep_entries_for_laggards,
            core.journal.index_behind(core.settings.keep_bytes_for_laggards),
        )

    def _backlog_limit(self, follower: Follower) -> int:
        """Return the highest index that may be trimmed without outdating a follower's snapshot.

        The number of entries is no limit here, because a transfer may take any time. The log may exceed its
        usual maximum of bytes by the size of the snapshot; beyond that a new snapshot is cheaper. The excess
        never takes more space than it leaves free, so that one follower cannot stop publishing.
        """
        core = self._core
        backlog = self._snapshots.backlog(follower)
        if backlog is None:
            return core.journal.last_index
        maximum = core.settings.keep_bytes_for_laggards + min(backlog.snapshot_bytes, core.spare_room)
        return max(backlog.start, core.journal.index_behind(maximum))
