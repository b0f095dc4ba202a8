"""Partitions that come and go on a TestBus: the rules of brokers, in virtual time."""

from __future__ import annotations

from functools import partial
from itertools import count
from typing import Any

import pytest

from holdfast import Record, Retry, Transaction, subscriber
from holdfast.records import partition_for
from holdfast.testing import TestBus


class Member:
    """A handler that writes down what it is told, under a name."""

    def __init__(self, bus: TestBus, name: str, said: list[Any], **options: Any) -> None:
        self.bus = bus
        self.name = name
        self.said = said
        self.revoking = 0.0
        self.working = 0.0
        self.handler = subscriber(
            "orders", group="billing", on_assigned=self.came, on_revoked=self.went, **options
        )(self.handle)

    async def came(self, partitions: list[tuple[str, int]]) -> None:
        self.said.append((self.name, "came", [n for _, n in partitions]))

    async def went(self, partitions: list[tuple[str, int]]) -> None:
        if self.revoking:
            await self.bus.clock.sleep(self.revoking)
        self.said.append((self.name, "went", [n for _, n in partitions]))

    async def handle(self, record: Record) -> None:
        if self.working:
            await self.bus.clock.sleep(self.working)
        self.said.append((self.name, record.partition, record.offset))


async def publish(bus: TestBus) -> None:
    """One record in each of the two partitions."""
    seen: set[int] = set()
    number = 0
    while len(seen) < 2:
        number += 1
        seen.add((await bus.publish("orders", "x", key=f"key {number}")).partition)


async def test_on_revoked_ends_before_the_next_owners_on_assigned() -> None:
    said: list[Any] = []
    async with TestBus() as bus:
        bus.create_topic("orders", partitions=2)
        a, b = Member(bus, "a", said), Member(bus, "b", said)
        a.revoking = 10.0
        bus.include(a.handler)
        await bus.settle()
        assert said == [("a", "came", [0, 1])]
        second = bus.include(b.handler)
        await bus.settle()
        assert said == [("a", "came", [0, 1])], "though nothing of it is at work"
        await bus.advance(10)
        (went,) = said[1][2]
        assert said[1:] == [("a", "went", [went]), ("b", "came", [went])]
        said.clear()
        await publish(bus)
        await bus.settle()
        assert {(name, partition) for name, partition, _ in said} == {("a", 1 - went), ("b", went)}
        said.clear()
        bus.stop(second)
        await bus.settle()
        assert said == [("b", "went", [went]), ("a", "came", [went])]


async def test_a_revocation_waits_for_running_calls_but_not_for_a_hanging_hook() -> None:
    said: list[Any] = []
    async with TestBus() as bus:
        bus.create_topic("orders", partitions=2)
        a, b = Member(bus, "a", said, concurrency=2), Member(bus, "b", said)
        a.working, a.revoking = 5.0, 3_600.0
        bus.include(a.handler)
        await bus.settle()
        await publish(bus)
        await bus.settle()
        bus.include(b.handler)
        await bus.advance(29)
        assert [what for name, what, _ in said if name == "b"] == []
        await bus.advance(2)
        assert [what for name, what, _ in said if name == "b"] == ["came"]
        assert {what for name, what, _ in said if name == "a"} == {"came", 0, 1}, "what ran has ended"


@pytest.mark.parametrize("ordering", ["key", "none"])
async def test_without_partition_ownership_hooks_run_only_on_join_and_leave(ordering: Any) -> None:
    said: list[Any] = []
    async with TestBus() as bus:
        bus.create_topic("orders", partitions=2)
        a, b = Member(bus, "a", said, ordering=ordering), Member(bus, "b", said, ordering=ordering)
        bus.include(a.handler)
        await bus.settle()
        second = bus.include(b.handler)
        await bus.settle()
        bus.restart_broker()
        await bus.advance(5)
        bus.stop(second)
        await bus.settle()
        assert said == [("a", "came", [0, 1]), ("b", "came", [0, 1]), ("b", "went", [0, 1])]


async def test_a_change_of_leader_moves_nothing_and_a_killed_members_partitions_come_to_the_other() -> None:
    said: list[Any] = []
    async with TestBus() as bus:
        bus.create_topic("orders", partitions=2)
        a, b = Member(bus, "a", said), Member(bus, "b", said)
        first = bus.include(a.handler)
        bus.include(b.handler)
        await bus.advance(60)
        bus.restart_broker()
        await bus.advance(60)
        mine = {name: set[int]() for name in "ab"}
        for name, what, partitions in said:
            assert not (mine[name] & set(partitions) if what == "came" else set(partitions) - mine[name])
            mine[name] ^= set(partitions)
        assert [len(some) for some in mine.values()] == [1, 1]
        said.clear()
        bus.kill(first)
        await bus.advance(60)
        assert said == [("b", "came", sorted(mine["a"]))]


async def test_an_on_assigned_that_fails_is_tried_again_in_virtual_time() -> None:
    tried: list[float] = []

    async with TestBus() as bus:

        def came(partitions: list[tuple[str, int]]) -> None:
            tried.append(bus.clock.time())
            if len(tried) < 4:
                raise OSError("no ledger")

        @subscriber("orders", group="billing", on_assigned=came)
        async def bill(record: Record) -> None: ...

        bus.include(bill)
        await bus.publish("orders", "x")
        await bus.settle()
        assert bus.calls("billing") == []
        await bus.advance(20)
        assert [round(at) for at in tried] == [0, 1, 3, 7]
        assert len(bus.calls("billing")) == 1


async def test_on_assigned_restores_in_memory_totals_after_each_rebalance() -> None:
    """What ``on_assigned`` is for: it reads what the owners before have made durable."""
    async with TestBus() as bus:

        def member() -> Any:
            totals: dict[int, int] = {}

            async def restore(partitions: list[tuple[str, int]]) -> None:
                for _, n in partitions:
                    known = [int(record.value) for record in bus.records("totals") if record.partition == n]
                    totals[n] = known[-1] if known else 0

            async def add(records: list[Record], tx: Transaction) -> None:
                number = records[0].partition
                total = totals[number]
                for record in records:
                    total += int(record.value)
                    tx.publish("totals", b"%d" % total, key=record.key)
                await tx.commit()
                totals[number] = total

            return subscriber(
                "orders",
                group="billing",
                semantics="exactly_once",
                batch=7,
                retry=Retry(initial=1.0),
                on_assigned=restore,
            )(add)

        bus.create_topic("orders", partitions=2)
        bus.create_topic("totals", partitions=2)
        members = [bus.include(member()) for _ in range(2)]
        expected = {0: 0, 1: 0}
        for n in range(60):
            expected[(await bus.publish("orders", str(n), key=f"k{n % 11}")).partition] += n
            if n % 7 == 3:
                await bus.advance(3)
            if n % 20 == 9:
                bus.kill(members.pop(0))
                members.append(bus.include(member()))
            if n % 20 == 19:
                bus.stop(members.pop(0))
                members.append(bus.include(member()))
        await bus.advance(200)
        last = {record.partition: int(record.value) for record in bus.records("totals")}
        assert last == expected
        assert len(bus.records("totals")) == 60


@pytest.mark.parametrize("prefetch", [None, 10])
async def test_a_withdrawn_handover_loses_no_at_most_once_record(prefetch: int | None) -> None:
    done: list[int] = []
    owned: set[tuple[str, int]] = set()

    async def handle(record: Record) -> None:
        assert (record.topic, record.partition) in owned
        await bus.clock.sleep(0.5)
        done.append(record.offset)

    async def load(partitions: list[tuple[str, int]]) -> None:
        owned.update(partitions)

    async def forget(partitions: list[tuple[str, int]]) -> None:
        owned.difference_update(partitions)

    declare = partial(subscriber, "orders", group="billing", semantics="at_most_once", prefetch=prefetch)
    async with TestBus() as bus:
        bus.create_topic("orders", partitions=2)
        key = next(key for key in map(str, count()) if partition_for(key.encode(), 2) == 1)
        for _ in range(120):
            await bus.publish("orders", b"x", key=key)
        bus.include(declare(on_assigned=load, on_revoked=forget)(handle))
        await bus.advance(5)
        other = bus.include(declare()(handle))
        await bus.advance(0.1)
        bus.stop(other)
        await bus.advance(100)
    assert done == list(range(120))
