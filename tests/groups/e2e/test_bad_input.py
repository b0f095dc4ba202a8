"""Bad input to groups, as clients of any language send it: a clear error, and nothing lost."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from pathlib import Path
from typing import Any

import grpc
import pytest

import holdfast
from holdfast.client.model.groups import GroupDefinition
from holdfast.client.model.retry import Retry
from holdfast.errors import (
    GroupConflictError,
    HoldfastError,
    InvalidArgumentError,
    RedriveLoopError,
    TransactionTooLargeError,
    UnknownGroupError,
    UnknownTopicError,
)
from holdfast.v1 import bus_pb2
from tests.support.brokers import error_of
from tests.support.clocks import SkippingClock, pass_time
from tests.support.delivery_kit import PATIENCE, Node, single
from tests.support.waiting import eventually

BY_KEY = bus_pb2.GroupDefinition(topics=["orders"], ordering=bus_pb2.ORDERING_KEY, ack_timeout_ms=5_000)


def client(node: Node) -> holdfast.Client:
    return holdfast.connect(node.broker.client_address)


class Raw:
    """A member without a library."""

    def __init__(self, node: Node, name: str, **hello: Any) -> None:
        self.call = node.bus.Subscribe()
        about: dict[str, Any] = {"group": "g", "protocol": 2, "member_id": name} | hello
        self.hello = bus_pb2.SubscribeStart(**about)
        self.slot = self.lease = 0
        self.offsets: list[int] = []

    async def start(self) -> None:
        await self.call.write(bus_pb2.SubscribeRequest(start=self.hello))
        await self.until("assignment")

    async def until(self, kind: str) -> bus_pb2.SubscribeResponse:
        while True:
            told = await self.call.read()
            assert isinstance(told, bus_pb2.SubscribeResponse), "the stream has ended"
            if told.WhichOneof("kind") == "assignment":
                self.slot = told.assignment.partitions[0].slot
            if told.WhichOneof("kind") == "delivery":
                self.lease = told.delivery.lease
                self.offsets += [record.offset for record in told.delivery.records]
            if told.WhichOneof("kind") == kind:
                return told

    async def refusal(self, lease: int, offset: int) -> str:
        """Why an ack is refused."""
        ack = bus_pb2.OffsetRuns(slot=self.slot, lease=lease, base=offset, runs=[0, 1])
        await self.call.write(bus_pb2.SubscribeRequest(settle=bus_pb2.Settle(number=1, acks=[ack])))
        settled = (await self.until("settled")).settled
        (refused,) = settled.refusals
        assert (refused.first_offset, refused.last_offset) == (offset, offset)
        return refused.error.reason


async def fill(bus: holdfast.Client, count: int = 2) -> None:
    await bus.create_topic("orders")
    for n in range(count):
        await bus.publish("orders", b"%d" % n, key=b"k%d" % n)


async def rest(bus: holdfast.Client, group: str, count: int) -> list[tuple[int, int]]:
    """Offsets and attempts of what the group still hands out."""
    async with bus.join(group) as member:
        taken: list[holdfast.Record] = []
        while len(taken) < count:
            taken += await member.take(count)
        for record in taken:
            record.ack()
        await member.settled()
    return sorted((record.offset, record.attempt) for record in taken)


async def test_acks_under_foreign_or_expired_leases_are_refused(tmp_path: Path) -> None:
    async with asyncio.timeout(2 * PATIENCE), single(tmp_path, SkippingClock()) as node, client(node) as bus:
        await fill(bus)
        owner = Raw(node, "owner", definition=BY_KEY, concurrency=1, credits=2)
        await owner.start()
        while len(owner.offsets) < 2:
            await owner.until("delivery")
        stranger = Raw(node, "stranger", concurrency=1)
        await stranger.start()
        assert await stranger.refusal(owner.lease, 0) == "NOT_DELIVERED"
        assert await owner.refusal(owner.lease, 7) == "NOT_DELIVERED"
        assert await owner.refusal(owner.lease + 5, 0) == "NOT_DELIVERED"

        async def losses() -> Mapping[str, int]:
            await pass_time(1.0)  # The owner gives no sign of life.
            return (await bus.group("g")).redeliveries

        # A leader that is late postpones the end of the lease, so no fixed time is sure to be enough.
        await eventually(losses, lambda causes: "silence" in causes)
        assert await owner.refusal(owner.lease, 1) == "LEASE_EXPIRED"
        owner.call.cancel()
        stranger.call.cancel()
        assert sorted(offset for offset, _ in await rest(bus, "g", 2)) == [0, 1]


@pytest.mark.parametrize("protocol", [1, 3, 1_000])
async def test_a_member_of_another_protocol(tmp_path: Path, protocol: int) -> None:
    async with single(tmp_path) as node, client(node) as bus:
        await fill(bus)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await Raw(node, "m", definition=BY_KEY, protocol=protocol).start()
        code, reason, facts = error_of(caught.value)
        assert (code, reason) == ("FAILED_PRECONDITION", "PROTOCOL_VERSION")
        assert facts["supported"] == "0,2"
        with pytest.raises(UnknownGroupError):
            await bus.group("g")


@pytest.mark.parametrize(
    "call",
    [
        lambda bus: bus.group("nobody"),
        lambda bus: bus.seek_group("nobody", "orders", "earliest"),
        lambda bus: bus.delete_group("nobody"),
        lambda bus: bus.lag("nobody"),
        lambda bus: bus.retries("nobody"),
        lambda bus: bus.restore("nobody"),
        lambda bus: bus.restore("nobody", [("orders", 0, 0)]),
        lambda bus: bus.join("nobody").take(1),
    ],
    ids=["group", "seek", "delete", "lag", "retries", "restore", "restore-one", "join"],
)
async def test_a_group_that_is_not_there(
    tmp_path: Path, call: Callable[[holdfast.Client], Awaitable[object]]
) -> None:
    async with single(tmp_path) as node, client(node) as bus:
        await fill(bus)
        with pytest.raises(UnknownGroupError):
            await asyncio.wait_for(call(bus), PATIENCE)
        assert await bus.groups() == []


async def test_definitions_that_cannot_be(tmp_path: Path) -> None:
    async with single(tmp_path) as node, client(node) as bus:
        await fill(bus)
        await bus.create_topic("dead")

        def with_letters(topic: str | None, **more: Any) -> GroupDefinition:
            return GroupDefinition(topics=["orders"], retry=Retry(attempts=2), dead_letter=topic, **more)

        for topic, kind in (
            ("nowhere", UnknownTopicError),
            ("orders", InvalidArgumentError),
            (None, InvalidArgumentError),
        ):
            for make in (bus.create_group, bus.put_group):
                with pytest.raises(kind) as refused:
                    await make("g", with_letters(topic))
                assert refused.value.metadata["field"] == "dead_letter_topic"
            with pytest.raises(kind) as refused:
                await bus.join("g", with_letters(topic)).take(1)
            assert refused.value.metadata["field"] == "dead_letter_topic"
        assert await bus.groups() == []

        has = await bus.put_group("g", with_letters("dead"))
        fixed: dict[str, GroupDefinition] = {
            "semantics": with_letters("dead", semantics="exactly_once"),
            "ordering": with_letters("dead", ordering="none"),
        }
        for field, definition in fixed.items():
            with pytest.raises(GroupConflictError) as conflict:
                await bus.put_group("g", definition)
            assert conflict.value.metadata["field"] == field
        with pytest.raises(GroupConflictError) as conflict:
            await bus.join("g", GroupDefinition(topics=["orders"], max_unacked=7)).take(1)
        assert conflict.value.metadata["field"] == "max_unacked"
        assert (await bus.group("g")).definition == has.definition


async def test_a_transaction_that_is_too_large_leaves_its_records_with_the_member(tmp_path: Path) -> None:
    async with asyncio.timeout(PATIENCE), single(tmp_path) as node, client(node) as bus:
        await fill(bus)
        definition = GroupDefinition(topics=["orders"], semantics="exactly_once", ordering="key")
        async with bus.join("g", definition) as member:
            record, *_ = await member.take(1)

            async def too_large() -> None:
                async with bus.transaction() as transaction:
                    transaction.consume(record)
                    for _ in range(17):
                        transaction.publish("orders", b"x" * (1 << 20))

            with pytest.raises(TransactionTooLargeError) as refused:
                await too_large()
            assert refused.value.metadata["limit"] == str(16 << 20)
            async with bus.transaction() as small:
                small.consume(record)
        assert len([each async for each in bus.replay("orders")]) == 2, "nothing of the large one is there"
        assert sum(part.records for part in await bus.lag("g")) == 1


async def test_a_redrive_loop_is_refused_unless_forced(tmp_path: Path) -> None:
    async with asyncio.timeout(PATIENCE), single(tmp_path) as node, client(node) as bus:
        await fill(bus, 1)
        await bus.create_topic("dead")
        definition = GroupDefinition(topics=["orders"], retry=Retry(attempts=1), dead_letter="dead")

        async def letters() -> int:
            async with aclosing(bus.dead_letters("dead")) as found:
                return len([each async for each in found])

        async with bus.join("g", definition) as member:
            (record,) = await member.take(1)
            record.nack(error="bad")
            await member.settled()
            with pytest.raises(HoldfastError) as refused:
                await bus.redrive_dead_letters("dead", to="dead")
            assert isinstance(refused.value, RedriveLoopError | InvalidArgumentError)
            assert await letters() == 1
            assert (await bus.redrive_dead_letters("dead")).redriven == 1
            (record,) = await member.take(1)
            record.nack(error="bad")
            await member.settled()
            for _ in range(2):
                again = await bus.redrive_dead_letters("dead")
                assert again.redriven == 1
                assert "failed again after a redrive" in again.warning
                (record,) = await member.take(1)
                record.nack(error="bad")
                await member.settled()
            again = await bus.redrive_dead_letters("dead")
            assert (again.redriven, again.refused) == (0, 1)
            assert isinstance(again.last_error, RedriveLoopError)
            assert await letters() == 1
            assert (await bus.redrive_dead_letters("dead", force=True)).redriven == 1
