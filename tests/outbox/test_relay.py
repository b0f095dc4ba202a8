"""The relay of an outbox, without real brokers."""

import asyncio
import sqlite3
from contextlib import closing
from unittest.mock import AsyncMock, Mock

import pytest

from holdfast import Ack, ClientOptions, connect
from holdfast.client.transport.connection import Connection
from holdfast.errors import ClosedError
from holdfast.outbox import Relay, SqlAlchemyOutbox, SqliteOutbox
from holdfast.outbox.relay import Publisher
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2
from tests.support.fake_bus import FakeCluster
from tests.support.waiting import eventually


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


@pytest.mark.quick
async def test_a_relay_publishes_nothing_until_it_has_the_lock(tmp_path, monkeypatch):
    bus, outbox, lock = connect(), SqliteOutbox(), Mock(return_value=False)
    monkeypatch.setattr(outbox, "lock", lock)
    with closing(sqlite3.connect(tmp_path / "db")) as database, database:
        outbox.create(database)
        outbox.put(database, "orders", b"1")
    async with TestBus(bus, patience=60) as test:
        await bus.create_topic("orders", idempotency_ttl_ms="1h")
        relay = Relay(bus, outbox, lambda: sqlite3.connect(tmp_path / "db"))
        running = asyncio.create_task(relay.run())
        await test.settle()
        assert lock.called
        assert test.records("orders") == []
        lock.return_value = True
        await test.settle()
        assert len(test.records("orders")) == 1
        relay.stop()
        await running


@pytest.mark.quick
async def test_a_row_that_is_acknowledged_while_others_are_deleted_is_published_once(tmp_path, monkeypatch):
    """A second publish would store the row twice if it came after the topic's ``idempotency_ttl``."""
    monkeypatch.setattr("holdfast.outbox.relay._ROUND_SECONDS", 0)
    loop = asyncio.get_running_loop()
    answers, deleted = {"fast": loop.create_future(), "slow": loop.create_future()}, []
    bus = Mock(Publisher, options=ClientOptions())
    bus.publish.side_effect = lambda topic, *_, **__: answers[topic]
    answers["fast"].set_result(Ack("fast", 0, 0))

    async def acknowledge_the_slow_row():
        answers["slow"].set_result(Ack("slow", 0, 0))
        await eventually(lambda: relay.published == 2, interval=0)

    class Outbox(SqliteOutbox):
        def finish(self, connection, done, failed):
            if not deleted:
                asyncio.run_coroutine_threadsafe(acknowledge_the_slow_row(), loop).result()
            super().finish(connection, done, failed)
            deleted.extend(done)

    outbox = Outbox()
    with closing(sqlite3.connect(tmp_path / "db")) as database, database:
        outbox.create(database)
        for topic in answers:
            outbox.put(database, topic, b"1")
    relay = Relay(bus, outbox, lambda: sqlite3.connect(tmp_path / "db"), poll=0.001)
    running = asyncio.create_task(relay.run())
    await eventually(lambda: len(deleted) == 2, interval=0.001)
    relay.stop()
    await running
    assert [each.args[0] for each in bus.publish.call_args_list] == ["fast", "slow"]


async def test_the_relay_takes_an_asynchronous_engine(tmp_path):
    from sqlalchemy.ext.asyncio import create_async_engine

    bus, outbox = connect(), SqlAlchemyOutbox()
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/db")
    async with engine.begin() as db:
        await outbox.create(db)
        await outbox.put(db, "orders", b"1")
    async with TestBus(bus, patience=60) as test:
        test.create_topic("orders", idempotency_ttl_ms=60_000)
        test.include_relay(Relay(bus, outbox, engine.connect))
        await test.settle()
        assert [record.value for record in test.records("orders")] == [b"1"]
    assert engine.pool.checkedout() == 0
    await engine.dispose()


async def test_a_worker_without_brokers_does_not_wait_for_the_rows_of_its_relay(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr("holdfast.outbox.relay._LAST_SECONDS", 0)
    outbox = SqliteOutbox()
    with closing(sqlite3.connect(tmp_path / "db")) as database:
        with database:
            outbox.create(database)
            outbox.put(database, "orders", b"1")
        async with FakeCluster() as cluster, connect(cluster.endpoints, delivery_timeout=600) as bus:
            await cluster.nodes[0].stop()
            keyed = bus._session.keyed
            async with Relay(bus, outbox, lambda: sqlite3.connect(tmp_path / "db"))._running(Mock()):
                await eventually(lambda: keyed.waiting)
            waiting = keyed.waiting
            await keyed.abort(ClosedError("the test ends"))
        assert waiting == 0
        assert "unconfirmed rows stay" in caplog.text
        assert len(outbox.take(database, 10, ())) == 1


async def test_a_cancelled_relay_leaves_the_programs_own_records_of_its_topic(tmp_path, monkeypatch):
    bus, outbox, is_reachable, attempt = connect(), SqliteOutbox(), asyncio.Event(), Connection.attempt

    async def hold_records(self, method, request, *arguments, **given):
        if isinstance(request, bus_pb2.PublishRequest):
            await is_reachable.wait()
        return await attempt(self, method, request, *arguments, **given)

    monkeypatch.setattr(Connection, "attempt", hold_records)
    with closing(sqlite3.connect(tmp_path / "db")) as database, database:
        outbox.create(database)
        outbox.put(database, "orders", b"row")
    async with TestBus(bus, patience=60) as test:
        await bus.create_topic("orders", idempotency_ttl_ms="1h")
        running = asyncio.create_task(Relay(bus, outbox, lambda: sqlite3.connect(tmp_path / "db")).run())
        await eventually(lambda: bus._session.keyed.waiting)
        own = bus.publish("orders", b"own", idempotency_key="own")
        running.cancel()
        await asyncio.wait([running])
        is_reachable.set()
        await own
        assert [record.value for record in test.records("orders")] == [b"row", b"own"]


async def test_a_stored_row_with_a_time_in_seconds_is_still_published(tmp_path):
    """Release 1.4 has let ``put`` store such a row."""
    bus, outbox = connect(), SqliteOutbox()
    with closing(sqlite3.connect(tmp_path / "db")) as database, database:
        outbox.create(database)
        outbox.put(database, "orders", b"1", timestamp="1970-01-01T00:30Z")
    async with TestBus(bus, patience=60) as test:
        await bus.create_topic("orders")
        relay = Relay(bus, outbox, lambda: sqlite3.connect(tmp_path / "db"), poll=30)
        running = asyncio.create_task(relay.run())
        await test.advance(1)
        assert [record.timestamp_us for record in test.records("orders")] == [1_800_000_000]
        relay.stop()
        await running
