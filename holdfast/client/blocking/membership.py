"""Consumes records as a member of a defined group, for programs without an event loop."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from holdfast.client.blocking.consumer import SyncConsumer
from holdfast.client.blocking.loop_thread import LoopThread
from holdfast.client.consuming.from_threads import FromThreads
from holdfast.client.consuming.membership import Membership
from holdfast.client.model.events import Lost, Recalled, Revoking, SubscriptionEvent
from holdfast.client.model.inputs import MAX_IN_FLIGHT, check_count
from holdfast.client.model.times import Duration
from holdfast.client.model.types import Record

#: This many records are fetched from the event loop's thread at a time.
_FETCH = 100


class SyncMembership(SyncConsumer[Membership], FromThreads):
    """Yields the records of a joined group, as an iterator; leave with ``close()`` or ``with``.

    An event loop in a separate thread sends the heartbeats, so a slow handler keeps its leases.
    """

    def __init__(
        self,
        membership: Membership,
        loop: LoopThread,
        run: Callable[[Coroutine[Any, Any, Any]], Any],
    ) -> None:
        SyncConsumer.__init__(self, membership, loop, run)
        FromThreads.__init__(self, membership, loop.call)

    async def _take(self) -> list[Record]:
        """Wait for records and take those that are buffered, but only one in an at-most-once group.

        The others then stay in the membership, which reports them as lost when it is closed.
        """
        some = await self._membership.take(1)
        if not self._membership.settled_before:
            while len(some) < _FETCH and (record := self._membership.take_one()) is not None:
                some.append(record)
        return some

    def hear(self, event: SubscriptionEvent) -> None:
        """Release revoked and recalled records, and drop lost ones. Runs on the loop's thread."""
        if isinstance(event, Revoking | Recalled):
            self._release_fetched(event.partitions)
        elif isinstance(event, Lost):
            lost = event.topic, event.partition, event.offset
            self._fetched.withdraw(lambda record: (record.topic, record.partition, record.offset) == lost)

    def ack(self, record: Record) -> Awaitable[None]:
        """Acknowledge a record as handled, without waiting. See ``Membership.ack``."""
        self._membership.check_ack()  # An error on the loop's thread would not reach the caller.
        return FromThreads.ack(self, record)

    def ack_through(self, record: Record) -> Awaitable[None]:
        """Acknowledge this record and all earlier ones of its partition. See ``Membership.ack_through``."""
        self._membership.check_ack()
        return self._call_on_loop(self._membership.ack_through, record)

    def pause(self, *, breaker: bool = False) -> None:
        """Stop deliveries until ``resume``. Buffered records can still be taken. See ``Membership.pause``."""
        self._call_on_loop(lambda: self._membership.pause(breaker=breaker))

    def resume(self) -> None:
        """Resume deliveries after ``pause``."""
        self._call_on_loop(self._membership.resume)

    def set_max_in_flight(self, count: int) -> None:
        """Change the ``max_in_flight`` of ``join``. See ``Membership.set_max_in_flight``."""
        # The check runs here, because an error on the loop's thread would not reach the caller.
        check_count(count, "max_in_flight", MAX_IN_FLIGHT)
        self._call_on_loop(self._membership.set_max_in_flight, count)

    def settled(self, timeout: Duration | None = None) -> None:
        """Wait until all acks and nacks so far are durable or refused. See ``Membership.settled``."""
        self._run(self._membership.settled(timeout))

    def _failed(self, what: Callable[..., object], record: Record, *arguments: object) -> Awaitable[None]:
        behind: list[Record] = []
        if self._membership.in_order:
            # The records after a failed record will be delivered again, so no thread may begin them now.
            behind = self._fetched.withdraw(
                lambda other: other[:2] == record[:2] and other.offset >= record.offset
            )

        def fail_and_release() -> None:
            what(record, *arguments)
            # If the nack came too late to count, the member still holds the withdrawn records. Release them.
            for other in behind:
                self._membership.release(other)

        return self._call_on_loop(fail_and_release)
