"""A membership whose broker is the test: messages are handed to it, and what it would send is looked at."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from holdfast.client.consuming.consumer import Subscription
from holdfast.client.consuming.delivered import Delivered
from holdfast.client.consuming.membership import Membership
from holdfast.client.model.events import SubscriptionEvent
from holdfast.client.model.types import Record
from holdfast.client.options import ClientOptions
from holdfast.client.transport.connection import Connection
from holdfast.v1 import bus_pb2


class _TestIsBroker(Membership):
    def _begin(self) -> asyncio.Task[None]:
        return self._loop.create_task(asyncio.sleep(0))

    def connect(
        self,
        *partitions: int,
        semantics: bus_pb2.Semantics = bus_pb2.SEMANTICS_AT_LEAST_ONCE,
        ordering: bus_pb2.Ordering = bus_pb2.ORDERING_PARTITION,
    ) -> int:
        """What its greeting grants."""
        credits: int = self._greeting().start.credits
        definition = bus_pb2.GroupDefinition(ordering=ordering, semantics=semantics)
        welcome = bus_pb2.Welcome(session="s", heartbeat_ms=1000, definition=definition)
        self._hear(bus_pb2.SubscribeResponse(welcome=welcome))
        self.assign(*partitions)
        return credits

    def assign(self, *partitions: int, heartbeat_ms: int = 0) -> None:
        parts = [bus_pb2.AssignedPartition(topic="orders", partition=n, slot=n + 1) for n in partitions]
        assignment = bus_pb2.Assignment(partitions=parts, heartbeat_ms=heartbeat_ms)
        self._hear(bus_pb2.SubscribeResponse(assignment=assignment))

    def cut(self) -> None:
        self._disconnected()

    def hand(self, partition: int, *offsets: int) -> None:
        source = self._deliveries.begin(self)
        records = [
            Record("orders", partition, at, None, b"", 0, 0, (), subscription=source) for at in offsets
        ]
        self._enqueue(partition + 1, 7, Delivered("orders", offsets, lambda: records))

    def say(self) -> bus_pb2.Settle:
        """What it tells of records now."""
        (message,) = self._messages()
        return message.settle

    def answer(self, settle: bus_pb2.Settle, *refused: int, also: Iterable[int] = ()) -> None:
        """Its Settle is durable, but for these offsets of its first slot."""
        settled = bus_pb2.Settled(number=settle.number, also=also)
        for offset in refused:
            refusal = settled.refusals.add(slot=settle.acks[0].slot, first_offset=offset, last_offset=offset)
            refusal.error.reason, refusal.error.message = "FENCED", "it has been given to another member"
        self._hear(bus_pb2.SubscribeResponse(settled=settled))

    def granted(self) -> int:
        """Further records that the broker is told it may send."""
        return sum(each.credit.records + each.settle.credits for each in self._messages())


class Member(_TestIsBroker):
    """A member of a defined group."""

    def __init__(self, on_event: Callable[[SubscriptionEvent], object] | None = None) -> None:
        super().__init__(
            Connection("unused:1", ClientOptions()),
            bus_pb2.SubscribeStart(group="billing"),
            max_in_flight=100,
            give_up_after=None,
            timeout=5.0,
            on_event=on_event,
            on_end=lambda membership: None,
        )


class Plain(_TestIsBroker, Subscription):
    """A subscription."""

    def __init__(self) -> None:
        super().__init__(
            Connection("unused:1", ClientOptions()),
            ["orders"],
            "billing",
            max_in_flight=100,
            initial="earliest",
            auto_ack=False,
            name="",
            member_id="",
            give_up_after=None,
            timeout=5.0,
            on_event=None,
            on_end=lambda membership: None,
        )
