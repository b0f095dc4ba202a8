"""Defines the interface that the runner needs of a group's member."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from typing import Protocol

from holdfast.client.model.times import Duration
from holdfast.client.model.types import Record
from holdfast.v1 import bus_pb2


class GroupConnection(Protocol):
    """Connects the runner to its group, as one member.

    What is said of a record takes effect at once; what it returns need not be awaited. Of a record that
    is not this member's any more it says nothing. In a group that is ordered by partition nothing of
    a partition is handed out behind a record that was not acknowledged, until the broker has
    begun there anew.
    """

    @property
    def definition(self) -> bus_pb2.GroupDefinition | None:
        """Return the group's definition; None if it is not known yet."""

    @property
    def broker_selects_copies(self) -> bool:
        """Tell whether the broker skips the redriven copies of other groups, as it does from 0.5 on."""

    @property
    def compacted_topics(self) -> frozenset[str]:
        """Return the compacted topics that the member reads. Brokers name them from 0.5 on."""

    @property
    def absent_topics(self) -> frozenset[str]:
        """Return the member's topics and patterns that were deleted, or removed from its group."""

    @property
    def committed(self) -> Mapping[tuple[str, int], int]:
        """Return the group's last known durable offsets, by (topic, partition)."""

    async def take(self, limit: int) -> list[Record]:
        """Return the next records, at least one and at most ``limit``; none once the member is closed.

        Raises:
            HoldfastError: it failed for good.
        """

    def take_one(self) -> Record | None:
        """Return the next record if one is here."""

    def may_begin(self) -> bool:
        """Tell whether the member can rely on its leases. Safe to call from any thread."""

    async def wait_for_leases(self) -> bool:
        """Wait until ``may_begin`` is true; return False if the member is closed first."""

    def is_overdue(self, record: Record) -> bool:
        """Tell whether a record has been here for the group's longest lease. Safe to call from any thread."""

    def ack(self, record: Record) -> Awaitable[None]:
        """Acknowledge a handled record."""

    def nack(self, record: Record, delay: Duration | None = None, error: str = "") -> Awaitable[None]:
        """Have a failed record retried after ``delay`` seconds; None: as the group's policy says."""

    def park(self, record: Record, delay: Duration | None = None, error: str = "") -> Awaitable[None]:
        """Set a record aside for ``delay`` seconds; None: until somebody restores it."""

    def reject(self, record: Record, error: str = "") -> Awaitable[None]:
        """Send a record to the dead-letter topic."""

    def release(self, record: Record) -> Awaitable[None]:
        """Give a record back to be delivered again, without charging an attempt."""

    def extend(self, record: Record, seconds: Duration) -> Awaitable[None]:
        """Extend a record's lease to ``seconds`` from now, whatever becomes of the connection."""

    async def settled(self, timeout: Duration | None = None) -> None:
        """Wait until the leader has answered all outcomes and extensions so far.

        Raises:
            HoldfastError: the time is over, or the member has failed.
        """

    def pause(self, *, breaker: bool = False) -> None:
        """Pause delivery until ``resume``."""

    def resume(self, limit: int | None = None) -> None:
        """Resume delivery, of at most ``limit`` records until the next call; None: as many as agreed.

        One that cannot count may hand out more: what is too much is released.
        """

    def set_max_in_flight(self, count: int) -> None:
        """Change how many records the member may hold."""

    def let_go(self, topic: str, partition: int) -> None:
        """Release a revoked partition to its next owner; none of its records is being handled."""

    async def close(self) -> None:
        """Make the reported outcomes durable, and leave the group.

        Raises:
            HoldfastError: it could not be made durable; those records come again.
        """
