"""The examples of the guide to publishing do what the page says."""

import asyncio
from datetime import timedelta

import pytest

import holdfast
from holdfast.errors import (
    InvalidArgumentError,
    OverloadedError,
    RecordTooLargeError,
    SchemaError,
    UnknownTopicError,
)
from holdfast.testing import TestBus, embedded_broker_sync

from .guide import blocks, run_block

PAGE = "build/publishing.md"
ORDERS = [{"customer": name} for name in ("ada", "bob", "ada")]


def test_the_first_program_can_run_twice():
    with embedded_broker_sync() as address:
        for _ in range(2):
            exec(blocks(PAGE, "Publishing")[0].replace("127.0.0.1:7450", address), {})
        with holdfast.connect_sync(address) as bus:
            assert [each.value for each in bus.replay("orders")] == [b'{"id":17,"cents":1250}'] * 2


async def test_a_topic_must_exist_and_its_settings_can_change(client, test):
    with pytest.raises(UnknownTopicError):
        await client.publish("orders", "early")
    assert (await client.create_topic("orders")).partitions == 1
    await run_block(blocks(PAGE, "Create a topic")[0], bus=client)
    assert (await client.topic("orders")).retention == timedelta(days=30)


async def test_the_size_limit_can_be_raised_to_16_mib(client, test):
    large = bytes(2 << 20)
    await client.create_topic("orders")
    with pytest.raises(RecordTooLargeError):
        await client.publish("orders", large)
    await run_block(blocks(PAGE, "Publish large records")[0], bus=client)
    await test.advance(1)
    await client.publish("orders", large)
    with pytest.raises(InvalidArgumentError):
        await client.change_topic("orders", max_record="17MiB")
    await client.change_topic("orders", max_record="16MiB")
    await test.advance(1)
    await client.publish("orders", bytes((16 << 20) - 1024))


async def test_records_of_a_key_share_a_partition(client, test):
    await client.create_topic("orders", partitions=12)
    await run_block(blocks(PAGE, "Keep records in order")[0], bus=client)
    placed, paid = test.records("orders")
    assert (paid.partition, paid.offset, paid.header_text("source")) == (placed.partition, 1, "bank")


async def test_a_repeated_idempotency_key_stores_nothing(client, test):
    await client.create_topic("orders")
    code = blocks(PAGE, "Avoid duplicates")[0]
    assert [(await run_block(code, bus=client))["ack"].duplicate for _ in range(2)] == [False, True]
    assert len(test.records("orders")) == 1


@pytest.mark.parametrize("code", blocks(PAGE, "Publish many records"), ids=["publish_many", "send"])
async def test_many_records_are_stored_with_their_keys(client, test, code):
    await client.create_topic("orders")
    await run_block(code, bus=client, orders=ORDERS)
    assert [each.key for each in test.records("orders")] == [b"ada", b"bob", b"ada"]


async def test_only_the_records_that_violate_the_schema_fail(client, test):
    orders = [ORDERS[0], {"customer": 7}, ORDERS[1]]
    await client.create_topic("orders", partitions=1)
    await client.set_schema("orders", {"properties": {"customer": {"type": "string"}}})
    with pytest.raises(SchemaError):
        await run_block(blocks(PAGE, "Publish many records")[0], bus=client, orders=orders)
    code = blocks(PAGE, "If some of the records fail")[0]
    assert (await run_block(code, bus=client, orders=orders, asyncio=asyncio))["failed"] == [{"customer": 7}]
    assert [each.key for each in test.records("orders")] == [b"ada", b"bob"] * 2


async def test_a_refused_publish_can_fail_at_once():
    bus = (await run_block(blocks(PAGE, "When a publish fails")[0]))["bus"]
    async with TestBus(bus) as test:
        await bus.create_topic("orders", backlog="billing=1")

        @test.subscriber("orders", group="billing")
        async def bill(order: dict) -> None:
            raise holdfast.ParkRecord

        await bus.publish_many("orders", ORDERS)
        await test.advance(2)
        with pytest.raises(OverloadedError, match="billing"):
            await bus.publish("orders", "one more")
