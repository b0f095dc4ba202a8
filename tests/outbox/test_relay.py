"""A ``TestBus`` drives the relay of an outbox."""

import asyncio
import sqlite3
from contextlib import closing

from holdfast import connect
from holdfast.outbox import Relay, SqliteOutbox
from holdfast.testing import TestBus


async def test_the_relay_publishes_when_the_bus_settles_and_rests_in_virtual_time(tmp_path):
    bus, outbox = connect(), SqliteOutbox()

    def put(topic):
        with closing(sqlite3.connect(tmp_path / "db")) as database, database:
            outbox.create(database)
            outbox.put(database, topic, b"1")

    @bus.subscriber("orders", group="billing")
    async def bill(order):
        put("invoices")
        put("late")

    async with TestBus(bus, patience=60) as test:
        for topic in ("orders", "invoices"):
            await bus.create_topic(topic, idempotency_ttl_ms="1h")
        put("orders")
        relay = Relay(bus, outbox, lambda: sqlite3.connect(tmp_path / "db"), poll=30)
        running = asyncio.create_task(relay.run())
        await test.settle()
        assert len(test.records("invoices")) == 1
        await bus.create_topic("late", idempotency_ttl_ms="1h")
        await test.advance(20)
        assert test.records("late") == []
        await test.advance(11)
        assert len(test.records("late")) == 1
        relay.stop()
        await running
        await test.advance("30d")
