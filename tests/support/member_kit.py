"""A membership whose broker is the test: messages are handed to it, and what it would send is looked at."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from unittest.mock import patch

from holdfast.client.consuming.consumer import Subscription
from holdfast.client.consuming.group_stream import GroupStream
from holdfast.client.consuming.membership import Membership
from holdfast.client.model.events import SubscriptionEvent
from holdfast.client.options import ClientOptions
from holdfast.client.transport.connection import Connection
from holdfast.common.offset_runs import runs_of
from holdfast.records import encode_batch
from holdfast.v1 import bus_pb2


def sparse(slot: int, offsets: list[int], append_time_us: int = 0) -> bus_pb2.SparseBatch:
    base, runs = runs_of(offsets)
    batch = encode_batch([b""] * len(offsets))
    return bus_pb2.SparseBatch(slot=slot, base=base, runs=runs, append_time_us=append_time_us, batch=batch)


async def _no_connection(stream: GroupStream) -> None:
    pass


class _TestIsBroker(Membership):
    def hear(self, **message: object) -> None:
        self.link.receive(bus_pb2.SubscribeResponse(**message))

    def greet(self) -> bus_pb2.SubscribeStart:
        return self.link.core.greeting(self.link.loop.time()).start

    def requests(self) -> list[bus_pb2.SubscribeRequest]:
        found = list(self.link.core.requests(self.link.loop.time()))
        self.link.carry_out()
        return found

    def connect(
        self,
        *partitions: int,
        semantics: bus_pb2.Semantics = bus_pb2.SEMANTICS_AT_LEAST_ONCE,
        ordering: bus_pb2.Ordering = bus_pb2.ORDERING_PARTITION,
    ) -> int:
        """What its greeting grants."""
        credits: int = self.greet().credits
        definition = bus_pb2.GroupDefinition(ordering=ordering, semantics=semantics)
        welcome = bus_pb2.Welcome(session="s", heartbeat_ms=1000, definition=definition)
        self.hear(welcome=welcome)
        self.assign(*partitions)
        return credits

    def assign(self, *partitions: int, heartbeat_ms: int = 0) -> None:
        parts = [bus_pb2.AssignedPartition(topic="orders", partition=n, slot=n + 1) for n in partitions]
        assignment = bus_pb2.Assignment(partitions=parts, heartbeat_ms=heartbeat_ms)
        self.hear(assignment=assignment)

    def cut(self) -> None:
        self.link.core.disconnected()

    def hand(self, partition: int, *offsets: int, **fields: int) -> None:
        self.hear(delivery=bus_pb2.Delivery(lease=7, sparse=[sparse(partition + 1, list(offsets))], **fields))

    def say(self) -> bus_pb2.Settle:
        """What it tells of records now."""
        (message,) = self.requests()
        return message.settle

    def answer(self, settle: bus_pb2.Settle, *refused: int, also: Iterable[int] = ()) -> None:
        """Its Settle is durable, but for these offsets of its first slot."""
        settled = bus_pb2.Settled(number=settle.number, also=also)
        for offset in refused:
            refusal = settled.refusals.add(slot=settle.acks[0].slot, first_offset=offset, last_offset=offset)
            refusal.error.reason, refusal.error.message = "FENCED", "it has been given to another member"
        self.hear(settled=settled)

    def granted(self) -> int:
        """Further records that the broker is told it may send."""
        return sum(each.credit.records + each.settle.credits for each in self.requests())


class Member(_TestIsBroker):
    """A member of a defined group."""

    plain = False

    def __init__(self, on_event: Callable[[SubscriptionEvent], object] | None = None) -> None:
        link = GroupStream(
            Connection("unused:1", ClientOptions()),
            bus_pb2.SubscribeStart(group="billing", plain=self.plain),
            max_in_flight=100,
            give_up_after=None,
            timeout=5.0,
            on_event=on_event,
        )
        with patch.object(GroupStream, "_run", _no_connection):
            super().__init__(link)


class Plain(Member, Subscription):
    """A subscription."""

    plain = True
