"""Delivers a partition in order: as one queue, leased to its owner in runs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.fetch import Fetch
from holdfast.cluster.delivery.partition.flow_events import Pause, PauseReason
from holdfast.cluster.delivery.partition.leases import Holder, Lease
from holdfast.cluster.delivery.partition.outcomes import Nacked, Run, Single
from holdfast.cluster.delivery.partition.retrying import Retry
from holdfast.cluster.delivery.partition.run_flow import RunFlow
from holdfast.cluster.delivery.partition.unstored_acks import WHOLE
from holdfast.cluster.group_definition import Definition
from holdfast.common.offset_runs import Range
from holdfast.storage.retries import State
from holdfast.v1 import bus_pb2

_LAST = (1 << 63) - 1


class OrderedFlow(RunFlow):
    """Tracks a partition with ``ordering=partition``.

    No record is ever skipped: the cursor goes back to a record that fails, and all leases behind that record
    become void. Below the cursor every unsettled record is leased.
    """

    is_serial = True

    def __init__(self, key: PartitionKey, topic: str, definition: Definition) -> None:
        #: While the leader checks claims, every record below this offset is known to be settled or leased.
        self._held_below = 0
        super().__init__(key, topic, definition)

    def send_first_attempts(self, fetch: Fetch) -> None:
        """Lease and pack the run at the cursor."""
        if fetch.has_retries:
            return
        front, share = self.front(fetch.holder, fetch.stamp_us), fetch.holder.share
        # Send no records behind a retry that is in flight, because they would use credits that other
        # partitions need.
        if isinstance(front, Run) and not (share.is_handler and (self.key, self.window.floor) in share.held):
            fetch.send_run(front)

    @property
    def hides_suspects(self) -> bool:
        """Return False, because only the record at the cursor can be sent."""
        return False

    def front(self, holder: Holder, stamp_us: int) -> Run | Single | None:
        """Return the records that the owner may be sent next; None if the first one waits or is parked.

        A transaction that a previous owner left behind has to be decided first.
        """
        if any(it.lender is not None and it.lender is not holder for it in self.leases.holders):
            return None
        while True:
            offset = self.window.next_open(self.cursor)
            self.cursor = offset
            if offset >= self.seen:
                self.seen = offset
                return Run(offset, None)
            held = self.leases.at(offset)
            if held is None:
                break
            if held.holder is not holder:
                return None  # The next record depends on the outcome of a transaction.
            self.cursor = held.end
        row = self.retrying.get(offset)
        if row is None:
            return Run(offset, self._stop(offset))
        if self.retrying.exhausted(offset):
            self._exhausted.append(offset)
            return None
        return Single(offset) if row.is_due(stamp_us) else None

    def lease_run(self, first: int, end: int, holder: Holder, lease: int) -> None:
        """Lease the run that ``front`` returned, or its first part, to ``holder``."""
        self.leases.add(holder, first, end, lease)
        self.cursor = end
        self.seen = max(self.seen, end)

    def lease_retry(self, offset: int, holder: Holder, lease: int) -> None:
        """Lease the failed record at the cursor to ``holder``."""
        self.lease_run(offset, offset + 1, holder, lease)

    def nack(
        self, holder: Holder, lease: int, offset: int, kind: bus_pb2.NackKind = bus_pb2.NACK_KIND_RETRY
    ) -> Nacked:
        """End the lease of a nacked record, and void the leases behind it.

        They become void even if the record was settled meanwhile, or a transaction has it: the member does
        not know that, and has dropped the records that follow. They stay if the lease merely does not match,
        because the nack may be about an earlier delivery.
        """
        nacked = super().nack(holder, lease, offset, kind)
        if 0 <= offset < self.seen and (
            offset in self.window or self._renounce(holder, lease, offset, offset + 1)
        ):
            self._renounce(holder, 0, offset + 1, _LAST)
            behind = self.leases.take(holder, 0, offset + 1, _LAST)
            # Include the records in the member's open transactions. If such a transaction fails, its records
            # must be delivered again before the later records.
            lent = [it for to in self._transactions if to.lender is holder for it in self.leases.of(to)]
            again = behind + [it for it in lent if it.first >= offset]
            if again:
                self._again(again)
        return nacked

    def hold(
        self,
        holder: Holder,
        ranges: Iterable[Range],
        new: Mapping[int, int],
        before: Holder | None = None,
    ) -> list[Range]:
        """Lease claimed records to a reconnected member, but none behind a record that has to wait.

        They would be handled out of order. A record has to wait if its claimed attempt has failed, for
        example. Records behind an undecided transaction are left out too: if it fails, the member no longer
        has its records, and would not know to drop the later ones. The same holds behind a record that the
        member does not claim, even if its previous stream had both.
        """
        stop = min((it.first for to in self._transactions for it in self.leases.of(to)), default=_LAST)
        ranges = list(ranges)
        if before is not None:
            unclaimed = self.window.floor
            for first, end in ranges:
                if first <= unclaimed < end:
                    unclaimed = self.window.next_open(end)
            stop = min(stop, unclaimed)
        ranges = [(first, min(end, stop)) for first, end in ranges if first < stop]
        new = {offset: queue_id for offset, queue_id in new.items() if offset < stop}
        self._held_below = self.cursor
        return super().hold(holder, ranges, new, before)

    def _may_hold(self, lease: Lease) -> bool:
        at = self.window.next_open(self._held_below)
        while at < lease.first and self.leases.at(at) is not None:
            at = self.window.next_open(at + 1)
        self._held_below = at
        return at >= lease.first

    def current_pause(self) -> Pause | None:
        """Return why delivery is paused, or None; a parked record at the cursor pauses it too."""
        if len(self.retrying):
            offset = self.window.next_open(self.cursor)
            row = self.retrying.get(offset)
            if row is not None and row.parked and self.leases.at(offset) is None:
                return Pause(PauseReason.PARKED, offset)
        return super().current_pause()

    def suspected(self, holder: Holder) -> list[Lease]:
        """Return the lease of the first unsettled record of ``holder``, which handles one at a time."""
        for it in self.leases.of(holder):
            offset = self.window.next_open(it.first)
            if offset < it.end:
                return [it._replace(first=offset, end=offset + 1)]
        return []

    def due_suspects(self, holder: Holder, stamp_us: int) -> list[tuple[int, Retry]]:
        """Return the record at the cursor if it is a suspect that is due."""
        if not (len(self.retrying) and isinstance(front := self.front(holder, stamp_us), Single)):
            return []
        row = self.retrying.get(front.offset)
        return [(front.offset, row)] if row is not None and row.state == State.SUSPECT else []

    def retry_due_us(self, stamp_us: int) -> int:
        return self.due_us(self.retrying.next_from(self.cursor))

    def may_retry(self, offset: int, holder: Holder, stamp_us: int) -> bool:
        return offset == self._next_retry(holder, stamp_us)

    def _next_retry(self, holder: Holder, stamp_us: int) -> int | None:
        front = self.front(holder, stamp_us)
        return front.offset if isinstance(front, Single) and not self.due_suspects(holder, stamp_us) else None

    def _note_freed(self, it: Lease) -> None:
        self.unstored.freed[:] = [WHOLE]

    def _again(self, ended: list[Lease]) -> None:
        first = min((it.first for it in ended if not self._is_ghost(it)), default=None)
        if first is not None:
            self._back_to(first)

    def fail(self, ended: Lease) -> None:
        self._back_to(ended.first)

    def _back_to(self, offset: int) -> None:
        for holder in self.leases.holders:
            if holder.lender is None:
                for it in self.leases.take(holder, 0, offset, _LAST):
                    self._forget_extension(it)
        self.cursor = max(min(self.cursor, offset), self.window.floor)
        self.at_end = False

    def _may_resume(self, lease: Lease) -> bool:
        # If an earlier record has failed meanwhile, the lease is void and its records are delivered again.
        return lease.first < self.cursor

    def _arm(self, offset: int) -> None:
        self.at_end = False
        if self.retrying.exhausted(offset) and self.leases.at(offset) is None:
            self._exhausted.append(offset)

    def _unfail(self, offset: int, queue_id: int) -> None:
        self.cursor = min(self.cursor, offset)
        self.at_end = False

    def _void_leases(self) -> None:
        for holder in self.leases.holders:
            self.leases.drop(holder)
