"""Holds what the flows share that lease runs of offsets, and so need not decode their records."""

from __future__ import annotations

from abc import abstractmethod

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.log.tails import Tail
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.leases import Holder, RunLeases
from holdfast.cluster.delivery.partition.outcomes import Run, Single
from holdfast.cluster.group_definition import Definition


class RunFlow(Flow):
    """Tracks a partition that is ordered as a whole, or not at all."""

    leases: RunLeases

    def __init__(self, key: PartitionKey, topic: str, definition: Definition) -> None:
        self.leases = RunLeases()
        super().__init__(key, topic, definition)

    @abstractmethod
    def front(self, holder: Holder, stamp_us: int) -> Run | Single | None:
        """Return the records that a member may be sent next, or None if there are none."""

    @abstractmethod
    def lease_run(self, first: int, end: int, holder: Holder, lease: int) -> None:
        """Lease the run that ``front`` returned, or its first part, to ``holder``."""

    def lease_tail(self, tail: Tail, holder: Holder, lease: int) -> bool:
        # The time matters only for retries, and a flow on the fast path has none.
        if self.front(holder, stamp_us=0) != Run(tail.stored.first, None):
            return False
        self.lease_run(tail.stored.first, tail.stored.last + 1, holder, lease)
        return True

    def _stop(self, offset: int) -> int | None:
        """Return where a run from ``offset`` must end: at the next settled, failed or leased record."""
        found = (
            self.window.next_settled(offset),
            self.retrying.next_from(offset),
            self.leases.next_from(offset),
        )
        return min((at for at in found if at is not None), default=None)
