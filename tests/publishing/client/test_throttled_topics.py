"""A topic that is over its quota delays and refuses only its own records."""

import asyncio

import pytest

import holdfast
from holdfast.errors import OverloadedError
from holdfast.testing import TestBus, embedded_broker

CAPACITY = 200_000
VALUE = bytes(10_000)


async def prepare(bus):
    for topic in ("reports", "orders"):
        await bus.create_topic(topic, partitions=1, idempotency_ttl_ms=600_000)
    await bus.set_quota("*", "reports", bytes_per_second=1_000)


@pytest.mark.parametrize("keyed", [False, True])
async def test_a_throttled_topic_leaves_capacity_for_the_others(keyed):
    bus = holdfast.connect("127.0.0.1:1", max_buffered_bytes=CAPACITY, delivery_timeout=600)
    async with TestBus(bus):
        await prepare(bus)
        await bus.publish("reports", bytes(100_000))
        waiting = [bus.publish("reports", VALUE, idempotency_key=n if keyed else None) for n in range(19)]
        with pytest.raises(OverloadedError, match="max_buffered_bytes"):
            await bus.publish("reports", VALUE)
        await bus.publish("orders", VALUE)
        await bus.publish("orders", VALUE, idempotency_key=1)
        assert (await bus.publish_many("orders", [VALUE] * 50)).count == 50
        await bus.drain("orders")
        burst = [bus.publish("orders", VALUE) for _ in range(50)]
        assert bus.health().buffered_bytes < 2 * CAPACITY
        assert any(
            isinstance(each, OverloadedError) for each in await asyncio.gather(*burst, return_exceptions=True)
        )
        assert not any(each.done() for each in waiting)
        for each in waiting:
            each.cancel()
        await bus._open_session().abandon()


async def test_a_synchronous_client_does_not_queue_other_topics_behind_a_throttled_one():
    def program(address):
        bus = holdfast.connect_sync(address, context="", max_buffered_bytes=CAPACITY, delivery_timeout=600)
        try:
            bus.publish("reports", bytes(100_000))
            for _ in range(40):
                bus.send("reports", VALUE)
            bus.send("orders", VALUE)
            assert bus.publish("orders", VALUE).offset == 1
            assert bus.health().waiting_records >= 19
        finally:
            bus._inner.abandon()

    async with embedded_broker() as address, holdfast.connect(address, context="") as admin:
        await prepare(admin)
        await asyncio.to_thread(program, address)
