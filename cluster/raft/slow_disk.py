"""Lets a leader hand over if its disk is much slower than its followers' disks.

Every commit waits for the leader's flush, but only for the fastest followers. A change of leader makes all
groups reconnect, though. So the leader hands over only if all of this has held for ten seconds, and for as
many new flushes as its median covers:

* Its disk is much slower than those of enough healthy followers to make a majority without it.
* Its reads do not queue up. Such reads slow the flushes, and would move to the next leader.
* The cluster does not *rest*, which it does for ten minutes after each such attempt.

Appends and acks carry the seconds that are left of a rest. So a rest binds every later leader, and lasts
unless all brokers restart at once.
"""

from __future__ import annotations

import logging
from collections import deque
from math import ceil
from typing import NamedTuple

from holdfast.cluster import events
from holdfast.cluster.ports import Load
from holdfast.cluster.raft.disk_meter import FLUSHES, DiskMeter
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.parts import RaftParts
from holdfast.common.disk_speed import WAITING_READERS, is_much_slower
from holdfast.v1.peer_pb2 import DAMAGE_UNSPECIFIED

logger = logging.getLogger(__name__)

PATIENCE_S = 10.0
REST_S = 600
#: A follower lags if it has not applied what was committed this many checks ago.
_LAG_CHECKS = 3


class _Suspicion(NamedTuple):
    """Records when a leader's disk began to seem slow, with the totals of that moment."""

    term: int
    since: float
    flushes: int
    read_s: float


class SlowDisk:
    """Reports this node's flush time to its leader, and decides on a leader whether to hand over."""

    def __init__(self, core: RaftParts, meter: DiskMeter, load: Load) -> None:
        self._core = core
        self._meter = meter
        self._load = load
        self._suspicion: _Suspicion | None = None
        self._commits = deque([0], maxlen=_LAG_CHECKS + 1)

    def check(self, now: float) -> None:
        """Judge the meter's newest sample."""
        core, flush_s = self._core, self._meter.times.flush_s
        core.flush_us = ceil(flush_s * 1e6)
        # Rounding down shortens a rest with each hop, so brokers cannot keep it alive between them.
        core.rest_s = int(max(0.0, core.rest_until - now))
        self._commits.append(core.commit_index)
        faster = self._faster_voters(flush_s) if core.leading and now >= core.rest_until else []
        if len(faster) < core.roster.majority:
            self._suspicion = None
        elif self._has_lasted(now) and not core.hand_over.is_under_way(now):
            self._hand_over(min(faster, key=lambda voter: voter.flush_us), flush_s, now)

    def _faster_voters(self, flush_s: float) -> list[Follower]:
        """Return the healthy voters whose disks are much faster than this leader's."""
        if self._core.roster.configuration.is_switching:
            return []  # The switch of sites chooses the next leader.
        return [
            voter
            for voter in self._core.hand_over.successors()
            if is_much_slower(flush_s, voter.flush_us / 1e6)
            and not voter.storage_low
            and voter.damage == DAMAGE_UNSPECIFIED
            and voter.applied_index >= self._commits[0]
        ]

    def _has_lasted(self, now: float) -> bool:
        """Tell whether the disk has been slow for long enough, without reads that explain it."""
        first = self._suspicion
        present = _Suspicion(self._core.term, now, self._meter.flushes, self._load.read_s())
        if first is None or first.term != present.term:
            self._suspicion = present
            return False
        if now - first.since < PATIENCE_S or present.flushes - first.flushes < FLUSHES:
            return False
        if present.read_s - first.read_s >= WAITING_READERS * (now - first.since):
            self._suspicion = present
            return False
        return True

    def _hand_over(self, successor: Follower, flush_s: float, now: float) -> None:
        core = self._core
        logger.warning(
            "this leader hands over to %s because its disk is slow: a flush takes %.0f ms here, and %.1f ms "
            "there; check this broker's disk and its limit of IOPS. No leader tries this again within "
            "%d minutes",
            successor.node_id,
            flush_s * 1e3,
            successor.flush_us / 1e3,
            REST_S // 60,
            extra={"successor": successor.node_id, "flush_s": flush_s},
        )
        if core.emit is not None:
            core.emit(events.SlowDiskHandOver(successor.node_id, flush_s, successor.flush_us / 1e6))
        core.rest_until, core.rest_s = now + REST_S, REST_S
        # A heartbeat tells the followers of the rest at once, in case this broker fails next.
        core.shipper.beat = core.needs_tick = True
        # The successor's lag was judged above, and a wait could waste the only attempt of ten minutes.
        core.hand_over.ask(successor.node_id, now + core.settings.election_max, urgent=True)
