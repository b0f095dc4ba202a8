"""Reads past one tenant's backlog while all members are busy, to find other tenants' records.

A member's fetch reads as far as it needs. If no member fetches, the leader reads ahead in steps. All groups
take turns, so these steps use at most a fifth of the leader's time, however many groups there are.
"""

from __future__ import annotations

from holdfast.cluster.delivery.group.send.skipping import Skipping
from holdfast.cluster.delivery.group.shared.notifications import Notifications
from holdfast.cluster.delivery.group.shared.partitions import GroupPartition
from holdfast.cluster.delivery.group.shared.progress import FlowProgress
from holdfast.cluster.delivery.group.shared.state import GroupState
from holdfast.cluster.delivery.log.batch_cache import read_tenants
from holdfast.cluster.delivery.partition.fair_flow import FairFlow
from holdfast.storage import partitions
from holdfast.storage.archive import NotLoadedError
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader

#: One step reads ``STEP`` records, at about 2 us each, and ``PAUSE`` seconds pass between steps.
STEP = 1_024
PAUSE = 0.010
#: After a damaged batch, reading ahead pauses this long and leaves the repair to a member's fetch.
_AFTER_DAMAGE = 1.0
#: A chunk that is not cached counts as this many records in a step, because the cache miss starts a download.
_MISS_COST = 64


class LookAhead:
    """Reads ahead in the partitions of one group."""

    def __init__(
        self, state: GroupState, progress: FlowProgress, notifications: Notifications, skipping: Skipping
    ) -> None:
        self._skipping = skipping
        self._state = state
        self._progress = progress
        self._notifications = notifications
        self._at: float | None = None
        self._turn = 0

    def next_time(self, now: float) -> float | None:
        """Return the next step's time, reserving one if needed, or None if there is nothing to read."""
        if self._at is None and not self._state.gathering and self._open():
            self._at = self._state.context.next_look(now, PAUSE)
        return self._at

    def tick(self, now: float) -> None:
        """Read ahead by one step, if it is due."""
        if self._at is None or now < self._at:
            return
        self._at = None
        if self._state.gathering or not self._state.definition.fair_by:
            return  # The cursor must not pass records that returning members may still claim.
        left = STEP
        try:
            with self._state.context.read() as reader:
                open_ = self._open()
                self._turn += 1
                for index in range(len(open_)):
                    if left <= 0:
                        break
                    partition, flow = open_[(self._turn + index) % len(open_)]
                    try:
                        left -= self._read(reader, partition, flow, now)
                    except NotLoadedError:
                        left -= _MISS_COST
        except DamagedRowError:
            self._at = now + _AFTER_DAMAGE

    def _open(self) -> list[tuple[GroupPartition, FairFlow]]:
        """Return the partitions that may have more tenants further on."""
        if not self._state.members.sessions:
            return []
        busy = self._state.partitions.busy.values()
        flows = [(partition, partition.flow) for partition in busy]
        return [
            (partition, flow) for partition, flow in flows if isinstance(flow, FairFlow) and flow.reads_on
        ]

    def _read(self, reader: Reader, partition: GroupPartition, flow: FairFlow, now: float) -> int:
        """Read one batch of a partition, and return the cost in records."""
        self._progress.pass_trimmed(reader, partition, now)
        state = partitions.read_state(reader, *flow.key)
        flow.at_end = state is None or flow.cursor >= min(state.next_offset, flow.stop)
        if state is None or not flow.reads_on:
            return 1
        if self._skipping.pass_removed(reader, flow, state, now):
            self._notifications.wake(partition)
            return 1
        rested = not flow.tenants.turns
        at = flow.cursor
        stop, cost = at + flow.room, 0
        judges = self._skipping.judges(flow, state)
        column = None if judges else read_tenants(reader, *flow.key, at, flow.fair_by, flow.room)
        if column is None or column.may_be_skipped:
            if at >= flow.judged:
                cost = self._skipping.judge_next(reader, flow, now) or 0
                if not cost:
                    return STEP  # The filter has used up its budget, so the step ends for all partitions.
                if flow.cursor >= flow.judged:
                    return cost  # All judged records were skipped, so their batch is not needed.
            columns = self._state.context.cache.at(reader, *flow.key, at)
            column, stop = columns.tenants(flow.fair_by), min(stop, flow.judged)
        flow.read_on(column, min(column.end, stop))
        if rested and flow.tenants.turns:
            self._notifications.wake(partition)
        return max(cost, column.end - column.base)
