"""Tracks which records of a partition a consumer has received and acknowledged. It does no I/O."""

from __future__ import annotations

from holdfast.common.offset_runs import Range, RangeSet


class PartitionAcks:
    """Tracks one partition of a subscription.

    ``acked`` outlives a broken connection: the broker delivers again what it
    has not committed, and what the application has acknowledged already must
    not reach it twice.
    """

    __slots__ = ("acked", "committed", "delivered", "pending")

    def __init__(self, start: int) -> None:
        #: The group's last known committed offset, or else the offset at which delivery started.
        self.committed = start
        #: The offsets that the present connection has delivered to this consumer.
        self.delivered = RangeSet()
        #: The offsets that the application has acknowledged, but that are not known to be durable.
        self.acked = RangeSet()
        #: The acknowledged offsets that still have to be sent to the broker.
        self.pending = RangeSet()

    def restart(self, start: int) -> None:
        """Note that a new connection delivers from ``start``."""
        self.committed = start
        self.delivered.clear()
        self.pending.clear()
        self.acked.drop_below(start)

    def deliver(self, first: int, end: int) -> list[Range]:
        """Note a delivery, and return its ranges that are already acknowledged and must be skipped."""
        self.delivered.add_range(first, end)
        if not self.acked:
            return []
        again = self.acked.overlap(first, end)
        for low, high in again:
            self.pending.add_range(low, high)
        return again

    def ack(self, offset: int) -> bool:
        """Acknowledge an offset, and tell whether there is a new ack to send."""
        if offset < self.committed or not self.acked.add(offset):
            return False
        if offset in self.delivered:
            self.pending.add(offset)
            return True
        return False  # An earlier connection delivered this record, so the ack waits for its redelivery.

    def commit(self, offset: int) -> None:
        """Note that the broker has made all acknowledgements below ``offset`` durable."""
        self.committed = max(self.committed, offset)
        self.acked.drop_below(self.committed)
        self.delivered.drop_below(self.committed)

    def goal(self) -> int:
        """Return the offset that the broker will commit for the acknowledgements so far.

        Offsets that were never delivered (retention removed them) hold nothing up.
        """
        reached = self.committed
        for first, end in self.acked:
            if first > reached and self.delivered.overlap(reached, first):
                break
            reached = max(reached, end)
        return reached
