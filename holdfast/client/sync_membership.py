"""A member of a defined group without an event loop of one's own."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from holdfast.client.events import Lost, Revoking, SubscriptionEvent
from holdfast.client.from_threads import FromThreads
from holdfast.client.loop_thread import LoopThread
from holdfast.client.membership import Membership
from holdfast.client.sync_consumer import SyncConsumer
from holdfast.client.types import Record

#: Records fetched from the loop's thread at a time.
_FETCH = 100


class SyncMembership(SyncConsumer[Membership], FromThreads):
    """Records of a defined group as an iterator; leave with ``close()`` or ``with``.

    The loop that says that this process lives runs in a thread of its own: a handler
    that takes long keeps its records.

    Args:
        run: runs a coroutine on that loop, and waits for it.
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
        """Take the records that are here, but only one in an at-most-once group.

        The others then stay in the membership, which reports them as lost when it is closed.
        """
        some = await self._membership.take(1)
        if not self._membership.settled_before:
            while len(some) < _FETCH and (record := self._membership.take_one()) is not None:
                some.append(record)
        return some

    def hear(self, event: SubscriptionEvent) -> None:
        """On the loop's thread: partitions that go to others do not wait for what is not begun."""
        if isinstance(event, Revoking):
            places = event.partitions
            for record in self._fetched.withdraw(lambda record: (record.topic, record.partition) in places):
                self._membership.release(record)
        elif isinstance(event, Lost):
            lost = event.topic, event.partition, event.offset
            self._fetched.withdraw(lambda record: (record.topic, record.partition, record.offset) == lost)

    def ack(self, record: Record) -> Awaitable[None]:
        """See ``Membership.ack``."""
        self._membership.check_ack()  # here: the loop's thread could tell nobody
        return FromThreads.ack(self, record)

    def ack_through(self, record: Record) -> Awaitable[None]:
        """See ``Membership.ack_through``."""
        self._membership.check_ack()
        return self._say(self._membership.ack_through, record)

    def settled(self, timeout: float | None = None) -> None:
        """See ``Membership.settled``."""
        self._run(self._membership.settled(timeout))

    def _failed(self, what: Callable[..., object], record: Record, *arguments: object) -> Awaitable[None]:
        if self._membership.in_order:
            # Behind it nothing is valid any more.
            place = record.topic, record.partition
            self._fetched.withdraw(
                lambda other: (other.topic, other.partition) == place and other.offset >= record.offset
            )
        return super()._failed(what, record, *arguments)
