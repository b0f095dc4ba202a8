"""A ``TestBus`` drives the relay of an outbox."""

import asyncio
import sqlite3
from contextlib import closing
from unittest.mock import AsyncMock, Mock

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


async def test_a_recovered_topic_is_reported_until_all_brokers_have_dropped_its_trouble(
    tmp_path, monkeypatch
):
    bus, outbox, reports = connect(), SqliteOutbox(), AsyncMock()
    monkeypatch.setattr(bus, "report_outbox", reports)
    with closing(sqlite3.connect(tmp_path / "db")) as database, database:
        outbox.create(database)
        outbox.put(database, "orders", b"1")
        database.execute("UPDATE holdfast_outbox SET created_us = 0")

    async def report_after(seconds):
        await test.advance(seconds)
        await test.settle()
        reports.reset_mock()
        await test.advance(30)
        await test.settle()
        return {(each.args[1], each.kwargs["age"] > 0) for each in reports.call_args_list}

    async with TestBus(bus, patience=60) as test:
        relay = Relay(bus, outbox, lambda: sqlite3.connect(tmp_path / "db"), poll=30)
        running = asyncio.create_task(relay.run())
        assert await report_after(1) == {("orders", True), ("", False)}
        assert reports.call_args.kwargs["database"] == str(tmp_path / "db")
        await bus.create_topic("orders", idempotency_ttl_ms="1h")
        await report_after(30)
        assert await report_after(180) == {("orders", False), ("", False)}
        assert await report_after(180) == {("", False)}
        relay.stop()
        await running


async def test_a_relay_that_cannot_name_its_database_warns_and_publishes(tmp_path, monkeypatch, caplog):
    bus, outbox = connect(), SqliteOutbox()
    monkeypatch.setattr(outbox, "database", Mock(side_effect=sqlite3.OperationalError("not authorized")))
    with closing(sqlite3.connect(tmp_path / "db")) as database, database:
        outbox.create(database)
        outbox.put(database, "orders", b"1")
    async with TestBus(bus, patience=60) as test:
        await bus.create_topic("orders", idempotency_ttl_ms="1h")
        relay = Relay(bus, outbox, lambda: sqlite3.connect(tmp_path / "db"))
        running = asyncio.create_task(relay.run())
        await test.settle()
        assert len(test.records("orders")) == 1
        assert "cannot name the database" in caplog.text
        relay.stop()
        await running
