"""A TestBus in place of the brokers of a program's own client."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

import holdfast
from holdfast import GroupDefinition, Retry
from holdfast.errors import (
    ClosedError,
    FailedPreconditionError,
    InvalidArgumentError,
    RecordTooLargeError,
    TopicExistsError,
    UnknownTopicError,
)
from holdfast.testing import TestBus
from tests.testbus import shop
from tests.testbus.shop import Invoice, Order


def values(test: TestBus, topic: str) -> list[bytes]:
    return [record.value for record in test.records(topic)]


@pytest.mark.quick
async def test_handlers_publish_through_the_programs_own_client() -> None:
    for _ in range(2):  # a second test begins with nothing of the first
        async with TestBus(shop.bus) as test:
            await shop.prepare()
            await test.publish("orders", Order(1, 2_000), key="ada")
            await test.settle()
            (invoice,) = test.records("invoices")
            assert (invoice.key, invoice.value) == (b"ada", b'{"order":1}')
            assert invoice.timestamp == test.clock.now()
            assert values(test, "totals") == [b'{"order":1}']
            assert values(test, "audit") == [b"order 1"]
            assert (test.attempts("billing"), test.attempts("totals")) == ([1], [1])


async def test_the_clients_background_reconnects_work_without_a_network() -> None:
    async with TestBus(shop.bus):
        endpoint = next(each for each in shop.bus._connected.endpoints if each.connected)
        endpoint.reconnect()
        assert endpoint.reached


async def test_a_missing_topic_fails_as_in_production() -> None:
    bus = holdfast.connect("broker.invalid:7450")

    @bus.subscriber("in", group="g", retry=Retry(attempts=2, initial=60, jitter=0), dead_letter="dead")
    async def pass_on(value: bytes) -> None:
        await bus.publish("out", value)

    async with TestBus(bus) as test:
        with pytest.raises(UnknownTopicError):
            await test.publish("inn", b"")
        await test.publish("in", b"1")  # what handlers read is there, or they would not run
        await test.settle()
        await test.advance(60)
        (letter,) = test.dead_letters("dead")
        assert [text.partition(":")[0] for _, text in letter.errors] == ["UnknownTopicError"] * 2


async def test_the_test_bus_refuses_the_same_publishes_as_production() -> None:
    async with TestBus(shop.bus) as test:
        bus = shop.bus
        await bus.create_topic("small", max_record_bytes=10, idempotency_ttl="none")
        with pytest.raises(TopicExistsError):
            await bus.create_topic("small")
        refused: list[tuple[type[Exception], Any]] = [
            (RecordTooLargeError, lambda: bus.publish("small", b"x" * 11)),
            (RecordTooLargeError, lambda: test.publish("small", b"x" * 11)),
            (FailedPreconditionError, lambda: bus.publish("small", b"", idempotency_key="a")),
            (InvalidArgumentError, lambda: test.publish("small", None)),
            (UnknownTopicError, lambda: bus.publish_many("none", [b"1"])),
        ]
        for error, publish in refused:
            with pytest.raises(error):
                await publish()
        with pytest.raises(UnknownTopicError):
            async with bus.transaction() as tx:
                tx.publish("none", b"")
        bus.send("none", b"lost")
        with pytest.raises(UnknownTopicError):
            await bus.flush()
        assert test.records("small") == []


async def test_the_client_reads_too() -> None:
    async with TestBus(shop.bus) as test:
        await shop.prepare()
        await shop.bus.create_topic("keyed", idempotency_ttl_ms=60_000)
        for _ in range(2):
            ack = await shop.bus.publish("keyed", b"1", idempotency_key="one")
        assert ack.duplicate
        await shop.bus.publish_many("audit", [b"%d" % n for n in range(1_000)], keys=["k"] * 1_000)
        found = [record.value async for record in shop.bus.replay("audit", linearizable=True)]
        assert found == values(test, "audit") == [b"%d" % n for n in range(1_000)]
        following = shop.bus.replay("keyed", follow=True)
        assert (await anext(following)).value == b"1"
        waiting = asyncio.ensure_future(anext(following))
        await test.publish("keyed", b"2")
        assert (await waiting).value == b"2"
        await following.aclose()
        assert (await shop.bus.status()).role == "leader"
        async with shop.bus.join("others", GroupDefinition(topics=["audit"], start="earliest")) as member:
            assert (await anext(aiter(member))).value == b"0"


async def test_dead_letters_are_redriven() -> None:
    async with TestBus(shop.bus) as test:
        await shop.prepare()
        await shop.bus.publish("orders", b"{")
        await test.settle()
        (letter,) = [letter async for letter in shop.bus.dead_letters("orders.dead")]
        assert letter.value == b"{"
        assert (await shop.bus.redrive_dead_letters("orders.dead", force=True)).redriven == 1
        await test.settle()
        assert len(test.calls("billing")) == 2


async def test_a_program_that_runs_its_handlers() -> None:
    async with TestBus(shop.bus) as test:
        await shop.prepare()
        running = asyncio.create_task(shop.bus.run())
        await test.publish("orders", Order(1, 5))
        await test.settle()
        with pytest.raises(FailedPreconditionError, match="run already"):
            await shop.bus.run()
        await asyncio.to_thread(shop.bus.stop)
        await running
        await test.publish("orders", Order(2, 5))
        await test.settle()
        assert values(test, "invoices") == [b'{"order":1}']


async def test_members_of_the_program_are_killed() -> None:
    async with TestBus(shop.bus) as test:
        await shop.prepare()
        assert test.members == []
        await test.publish("audit", b"")
        billing, totals = test.members
        assert (billing.rpartition("-")[0], totals.rpartition("-")[0]) == ("billing", "totals")
        test.kill(billing)
        await test.publish("orders", Order(1, 5))
        await test.settle()
        assert (test.members, test.calls("billing")) == ([totals], [])


async def test_run_raises_in_a_program_without_handlers() -> None:
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus) as test:
        with pytest.raises(FailedPreconditionError, match="no handlers"):
            await bus.run()
        await test.settle()


async def test_timestamps_follow_the_virtual_clock() -> None:
    began = time.monotonic()
    async with TestBus(shop.bus) as test:
        await shop.prepare()
        await test.advance(3_600)
        await shop.bus.publish("audit", Invoice(1))
        (record,) = test.records("audit")
        assert record.timestamp == test.clock.now()
    assert time.monotonic() - began < 10


async def test_an_open_client_is_left_alone() -> None:
    async with TestBus(shop.bus):
        with pytest.raises(FailedPreconditionError, match="open"):
            async with TestBus(shop.bus):
                pass
        await shop.prepare()
    with pytest.raises(ClosedError):
        shop.bus.publish("orders", b"")


async def test_an_argument_that_is_no_client_is_refused() -> None:
    with pytest.raises(InvalidArgumentError, match="str"):
        TestBus("broker.invalid:7450")  # type: ignore[arg-type]


async def test_retention_follows_virtual_time() -> None:
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus) as test:
        await bus.create_topic("brief", retention_ms=3_600_000)
        await bus.publish("brief", b"1")
        await test.advance(3_000)
        assert values(test, "brief") == [b"1"]
        await test.advance(3_000)
        assert values(test, "brief") == []


async def test_the_broker_logs_no_error_while_it_serves_a_group(caplog: pytest.LogCaptureFixture) -> None:
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus):
        await bus.create_topic("orders", partitions=1)
        await bus.create_group("billing", GroupDefinition(topics=["orders"]))
        await bus.publish("orders", b"1")
        async with bus.join("billing") as member:
            await (await anext(aiter(member))).ack()
    assert [each.message for each in caplog.records if each.levelname == "ERROR"] == []
