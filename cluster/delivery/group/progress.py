"""What becomes of a group's records, partition by partition: attempts, due times, trimmed records."""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heappop, heappush

from holdfast.cluster.delivery.events import OffsetsTrimmed
from holdfast.cluster.delivery.group.notifications import Notifications
from holdfast.cluster.delivery.group.partitions import GroupPartition
from holdfast.cluster.delivery.group.state import GroupState
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.flow_events import Trimmed
from holdfast.cluster.delivery.partition.outcomes import Charged
from holdfast.cluster.delivery.settling.pending import Charge
from holdfast.cluster.delivery.settling.settling import Settling
from holdfast.errors import HoldfastError, LimitExceededError
from holdfast.storage import partitions
from holdfast.storage.port import Reader
from holdfast.storage.retries import State
from holdfast.v1 import log_pb2


class Progress:
    """Notes what happens to records, and puts what the log has to know into ``settling``."""

    def __init__(self, state: GroupState, settling: Settling, notifications: Notifications) -> None:
        self._state = state
        self._settling = settling
        self._notifications = notifications
        #: A heap: when records that wait are due.
        self._dues: list[tuple[int, PartitionKey]] = []
        self._due_at: tuple[int, float] | None = None

    # -- leases and attempts ------------------------------------------------

    def lease_ended(self, partition: GroupPartition) -> None:
        """Note that records of a partition are free, or that it may move."""
        self._state.partitions.stir(partition)
        self._state.rebalance_due |= partition.key in self._state.rebalance.draining and not partition.held

    def charge(
        self,
        partition: GroupPartition,
        charged: Charged,
        cause: log_pb2.RetryCause,
        now: float,
        error: str = "",
    ) -> None:
        """Have the log count an attempt, or set a record aside."""
        self._settling.charge(Charge(partition.key, charged.offset, cause, charged.queue_id, error), now)

    def end_exhausted(self, partition: GroupPartition, now: float) -> None:
        """Make dead letters of records that have had all their attempts, by what the group is now."""
        for charged in partition.flow.take_dying():
            self.charge(partition, charged, log_pb2.RETRY_CAUSE_LET_GO, now)

    def counted(self, partition: GroupPartition, charge: Charge, retry: log_pb2.RetryState) -> bool:
        """Note what the log made of a charge; False: it was not made."""
        flow, offset = partition.flow, retry.offset
        if retry.state:
            flow.result(offset, retry.attempts, State(retry.state), retry.due_us, charge.queue_id)
            heappush(self._dues, (retry.due_us, partition.key))
        elif charge.dead or offset in flow.window:  # it died, or was trimmed meanwhile
            flow.settled_in_log([(offset, offset + 1)])
            return charge.dead
        else:  # there was no room for its row; or it had one, which somebody has deleted
            flow.unfail(offset)
            charge.lose(LimitExceededError("no more failed records are kept; this one is delivered again"))
            return False
        return True

    def uncharge(self, charge: Charge, error: HoldfastError) -> None:
        """Deliver a record again whose charge the log refuses."""
        partition = self._state.partitions.get(charge.key)
        if partition is not None:
            partition.flow.uncharge(charge.offset)
            row = partition.flow.retrying.get(charge.offset)
            if row is not None:
                heappush(self._dues, (row.due_us, partition.key))
        charge.lose(error)
        self._notifications.wake()

    # -- retention ----------------------------------------------------------

    def pass_trimmed(self, reader: Reader, partition: GroupPartition, now: float) -> None:
        """Settle what retention has taken.

        A record that is to die and is not there would be proposed again and again, until somebody is handed
        what follows it: maybe nobody ever is.
        """
        flow, before = partition.flow, partition.flow.window.floor
        state = partitions.read_state(reader, *partition.key)
        if state is not None and flow.raise_floor(state.start_offset):
            self.trimmed(Trimmed(flow, before, flow.window.floor), now)

    def trimmed(self, trimmed: Trimmed, now: float) -> None:
        """Have the log know a floor that retention has moved."""
        flow, before, floor = trimmed
        self._settling.floor(flow.key, flow.window.floor, now)
        self._state.context.tell(OffsetsTrimmed(self._state.name, flow.topic, flow.key[1], before, floor))

    # -- due times ----------------------------------------------------------

    def load_dues(self, dues: Iterable[tuple[int, PartitionKey]]) -> None:
        """Note when stored records are due; most are known, for rows are read with every change."""
        self._dues = sorted({*dues, *self._dues})

    def take_due(self, now: float) -> None:
        """Have members look for records that are due, and end parks that are over."""
        stamp_us = self._state.context.stamp_us()
        due: dict[PartitionKey, None] = {}
        while self._dues and self._dues[0][0] <= stamp_us:
            due[heappop(self._dues)[1]] = None
        for key in due:
            partition = self._state.partitions.get(key)
            if partition is not None:
                for charged in partition.flow.let_go(stamp_us):
                    self.charge(partition, charged, log_pb2.RETRY_CAUSE_LET_GO, now)
                self._notifications.wake(partition)

    def next_due(self, now: float) -> float | None:
        """Give the time of the first retry by the clock of this node, as worked out once."""
        if not self._dues:
            return None
        due_us, at = self._dues[0][0], self._due_at
        if at is None or at[0] != due_us or at[1] <= now:
            waits = max(due_us - self._state.context.stamp_us(), 0) / 1_000_000
            self._due_at = at = (due_us, now + waits)
        return at[1]
