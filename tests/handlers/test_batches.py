"""Handlers of batches on a TestBus: the rules of brokers, in virtual time."""

from __future__ import annotations

import random
from typing import Any, Literal

import pytest

from holdfast import Record, RejectRecord, Retry, Transaction, subscriber
from holdfast.testing import TestBus

RETRY = Retry(attempts=3, initial=10.0, maximum=10.0, jitter=0.0)


async def publish(bus: TestBus, count: int, *, keys: int = 3) -> None:
    for n in range(count):
        await bus.publish("orders", {"id": n}, key=f"k{n % keys}")


async def test_a_batch_waits_in_virtual_time() -> None:
    seen: list[int] = []

    @subscriber("orders", group="billing", ordering="none", batch=4, max_wait=30)
    async def bill(orders: list[dict[str, int]]) -> None:
        seen.append(len(orders))

    async with TestBus() as bus:
        bus.include(bill)
        await publish(bus, 6)
        await bus.settle()
        assert seen == [4]
        await bus.advance(29)
        assert seen == [4]
        await bus.advance(1)
        assert seen == [4, 2]
        assert bus.attempts("billing") == [1] * 6


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
async def test_one_bad_record_of_a_batch_is_the_only_dead_letter(ordering: Any) -> None:
    done: list[int] = []

    @subscriber("orders", group="billing", ordering=ordering, batch=8, retry=RETRY, dead_letter="dead")
    async def bill(orders: list[dict[str, int]]) -> None:
        if any(order["id"] == 5 for order in orders):
            raise ValueError("five")
        done.extend(order["id"] for order in orders)

    async with TestBus() as bus:
        bus.create_topic("orders", partitions=1)
        bus.include(bill)
        await publish(bus, 20, keys=20)
        await bus.advance(100)
        (letter,) = bus.dead_letters("dead")
        assert (letter.value, letter.attempts) == (b'{"id":5}', 3)
        assert [text for _, text in letter.errors] == ["ValueError: five"] * 3
        assert sorted(done) == [n for n in range(20) if n != 5]
        # What has failed before is handed over alone, and costs its neighbours nothing.
        assert {record.attempt for record in bus.calls("billing") if record.offset != 5} == {1}


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
async def test_payloads_of_a_batch_that_do_not_parse_are_dead_letters_alone(ordering: Any) -> None:
    done: list[int] = []

    @subscriber("orders", group="billing", ordering=ordering, batch=8, retry=RETRY, dead_letter="dead")
    def bill(orders: list[dict[str, int]]) -> None:
        done.extend(order["id"] for order in orders)

    async with TestBus() as bus:
        bus.create_topic("orders", partitions=1)
        bus.include(bill)
        for n in range(10):
            await bus.publish("orders", b"{" if n % 4 == 1 else {"id": n}, key=f"k{n}")
        await bus.settle()
        assert [letter.origin_offset for letter in bus.dead_letters("dead")] == [1, 5, 9]
        assert {letter.attempts for letter in bus.dead_letters("dead")} == {1}
        assert done == [0, 2, 3, 4, 6, 7, 8], "once each, in order"


async def test_a_batch_is_one_transaction() -> None:
    sizes: list[int] = []

    @subscriber("orders", group="billing", semantics="exactly_once", batch=5, retry=RETRY, dead_letter="dead")
    async def bill(records: list[Record], tx: Transaction) -> None:
        sizes.append(len(records))
        for record in records:
            tx.publish("billed", record.value, key=record.key)
        if any(record.offset == 7 for record in records):
            raise RejectRecord("seven")

    async with TestBus() as bus:
        bus.create_topic("orders", partitions=1)
        bus.include(bill)
        await publish(bus, 12)
        await bus.settle()
        billed = [record.value for record in bus.records("billed")]
        assert sorted(billed) == sorted(b'{"id":%d}' % n for n in range(12) if n != 7)
        assert [letter.origin_offset for letter in bus.dead_letters("dead")] == [7]
        assert max(sizes) == 5


async def test_the_batch_of_a_killed_member_comes_again_uncharged() -> None:
    sizes: list[list[int]] = []

    async with TestBus() as bus:

        @subscriber("orders", group="billing", ordering="none", batch=5)
        async def bill(records: list[Record]) -> None:
            sizes.append([record.attempt for record in records])
            if len(sizes) == 1:
                await bus.clock.sleep(3_600)

        bus.create_topic("orders", partitions=1)
        first = bus.include(bill)
        await bus.settle()
        await publish(bus, 5)
        await bus.settle()
        bus.kill(first)
        bus.include(bill)
        await bus.advance(10)
        assert sizes == [[1, 1, 1, 1, 1]] * 2


@pytest.mark.parametrize("seed", range(6))
async def test_whatever_happens_every_record_is_handled_or_a_dead_letter(seed: int) -> None:
    rng = random.Random(seed)
    ordering: Literal["partition", "key", "none"] = rng.choice(["partition", "key", "none"])
    once = rng.random() < 0.5
    done: list[tuple[str | None, int]] = []

    async def work(orders: list[dict[str, int]], records: list[Record]) -> None:
        if rng.random() < 0.3:
            await bus.clock.sleep(rng.random() * 5)
        if rng.random() < 0.2 or any(order["id"] % 13 == 7 for order in orders):
            raise ValueError("bad")

    async def plain(orders: list[dict[str, int]], records: list[Record]) -> None:
        await work(orders, records)
        done.extend((records[0].topic, order["id"]) for order in orders)

    async def billed(orders: list[dict[str, int]], records: list[Record], tx: Transaction) -> None:
        await work(orders, records)
        for record in records:
            tx.publish("billed", record.value, key=record.key)

    async with TestBus() as bus:
        handler = subscriber(
            "orders",
            group="billing",
            semantics="exactly_once" if once else "at_least_once",
            ordering=ordering,
            concurrency=rng.choice([1, 3]),
            batch=rng.choice([2, 7]),
            max_wait=rng.choice([0, 3]),
            timeout=rng.choice([None, 4]),
            retry=Retry(attempts=8, initial=1.0, maximum=5.0),
            dead_letter="dead",
        )(billed if once else plain)
        members = [bus.include(handler) for _ in range(2)]
        await bus.settle()
        for n in range(60):
            await bus.publish("orders", b"?" if n % 17 == 3 else {"id": n}, key=f"k{n % 9}")
            if rng.random() < 0.1:
                await bus.advance(rng.random() * 10)
            if rng.random() < 0.03:
                bus.restart_broker()
            if rng.random() < 0.03:
                bus.kill(members.pop())
                members.append(bus.include(handler))
        await bus.advance(10_000)
        letters = {letter.value for letter in bus.dead_letters("dead")}
        if once:
            found = [record.value for record in bus.records("billed")]
            assert len(set(found)) == len(found)
        else:
            found = [b'{"id":%d}' % n for _, n in done]
        expected = {b'{"id":%d}' % n for n in range(60) if n % 17 != 3}
        bad = {b'{"id":%d}' % n for n in range(60) if n % 13 == 7}
        assert bad - {b'{"id":20}'} <= letters  # 20 does not parse
        assert b"?" in letters
        assert set(found) | letters == expected | {b"?"}
        assert not set(found) & bad
        if once:
            assert not set(found) & letters


@pytest.mark.parametrize("ordering", ["partition", "none"])
async def test_an_at_most_once_batch_loses_only_the_payloads_that_do_not_parse(ordering: Any) -> None:
    done: list[int] = []

    @subscriber("orders", group="billing", ordering=ordering, batch=8, semantics="at_most_once")
    def bill(orders: list[dict[str, int]]) -> None:
        done.extend(order["id"] for order in orders)

    async with TestBus() as bus:
        bus.create_topic("orders", partitions=1)
        for n in range(8):
            await bus.publish("orders", b"{" if n % 4 == 1 else {"id": n}, key=f"k{n}")
        bus.include(bill)
        await bus.settle()
    assert done == [0, 2, 3, 4, 6, 7]
