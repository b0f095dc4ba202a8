"""The relay when PostgreSQL fails over to a replica that lags, and when another relay is frozen."""

import asyncio
import logging
import threading
from contextlib import closing
from unittest.mock import Mock

import psycopg
import pytest
import sqlalchemy

from holdfast.chaos import postgres
from holdfast.errors import PermissionDeniedError
from holdfast.integrations.django.relay import _WorkersRelay
from holdfast.outbox import PostgresOutbox, Relay, SqlAlchemyOutbox
from holdfast.outbox import relay as relay_module
from holdfast.outbox import rows as rows_module
from holdfast.testing import embedded
from tests.support.waiting import eventually

TIMEOUTS = "SELECT setting FROM pg_settings WHERE name LIKE 'idle%session_timeout'"


@pytest.fixture(scope="module")
def server():
    if postgres.find() is None:
        pytest.skip(f"outbox in PostgreSQL: {postgres.MISSING}")
    with postgres.Postgres() as running:
        with psycopg.connect(running.dsn) as db:
            PostgresOutbox().create(db)
        yield running


@pytest.fixture
async def bus():
    async with embedded() as client:
        await client.create_topic("orders", partitions=1, idempotency_ttl_ms="1h")
        yield client


def put(server, values):
    with psycopg.connect(server.dsn) as db:
        for value in values:
            PostgresOutbox().put(db, "orders", value)


def left(server):
    with psycopg.connect(server.dsn) as db:
        return db.execute("SELECT id, failed FROM holdfast_outbox").fetchall()


async def test_new_rows_with_the_numbers_of_lost_rows_are_published(server, bus):
    await bus.set_schema("orders", int)
    old, new = [b"%d" % n for n in range(60)], [b"%d" % n for n in range(100, 170)]
    is_promoted, names = threading.Event(), [name_of(server)]

    class Interrupted(PostgresOutbox):
        def finish(self, connection, done, failed):
            if not is_promoted.is_set():
                server.fail_over()
                put(server, new)
                names.append(name_of(server))
                assert {row.id for row in (done[-1], *failed)} <= dict(left(server)).keys()
                is_promoted.set()
            super().finish(connection, done, failed)

    server.start_replica()
    server.cut_off_replica()
    put(server, [*old, b"refused by the schema"])
    relay = Relay(bus, Interrupted(), lambda: psycopg.connect(server.dsn), poll=0.01)
    running = asyncio.create_task(relay.run())
    await eventually(is_promoted.is_set)
    assert names[0] == names[1]
    await eventually(lambda: all(failed for _, failed in left(server)))
    relay.stop()
    await running
    assert [record.value async for record in bus.replay("orders")] == old + new


@pytest.mark.parametrize("in_transaction", [False, True])
async def test_a_standby_replaces_a_frozen_relay(server, bus, monkeypatch, caplog, in_transaction):
    caplog.set_level(logging.INFO, "holdfast.outbox")
    outbox = PostgresOutbox()
    monkeypatch.setattr(relay_module, "_STANDBY_POLL", 0.05)
    monkeypatch.setattr(rows_module, "_NOTICE", rows_module._NOTICE.replace("'40000'", "'1000'"))
    put(server, [b"1"])
    standby = Relay(bus, outbox, lambda: psycopg.connect(server.dsn), poll=30)
    with closing(psycopg.connect(server.dsn)) as frozen:
        assert outbox.lock(frozen)
        running = asyncio.create_task(standby.run())
        await eventually(lambda: "standing by" in caplog.text)
        assert PostgresOutbox().lock(frozen)  # This call shortens the timeouts.
        if in_transaction:
            frozen.execute("SELECT 1")
        await eventually(lambda: standby.published, timeout=25)
    standby.stop()
    await running
    assert "this relay takes over" in caplog.text


async def test_a_django_worker_without_a_grant_leaves_the_lock_to_another(server, bus, caplog):
    caplog.set_level(logging.INFO, "holdfast.outbox")
    denied = Mock(side_effect=PermissionDeniedError("needs publish"))
    narrow_bus = Mock(spec=["publish", "options"], publish=denied, options=bus.options)
    narrow, wide = (
        _WorkersRelay(each, PostgresOutbox(), lambda: psycopg.connect(server.dsn))
        for each in (narrow_bus, bus)
    )
    running = [asyncio.create_task(narrow.run())]
    try:
        await eventually(lambda: narrow._locked)
        running.append(asyncio.create_task(wide.run()))
        await eventually(lambda: "standing by" in caplog.text)
        put(server, [b"1"])
        await eventually(lambda: wide.published, timeout=45)
        assert denied.called
    finally:
        narrow.stop()
        wide.stop()
        await asyncio.gather(*running)


def test_the_timeouts_outlast_a_healthy_pause_and_do_not_stay_in_a_pool(server):
    outbox, engine = SqlAlchemyOutbox(), sqlalchemy.create_engine(server.url, pool_size=1)
    connection = engine.connect()
    assert outbox.lock(connection)
    seconds = [int(each) / 1000 for each in connection.scalars(sqlalchemy.text(TIMEOUTS))]
    assert [relay_module.REST < each < 60 - relay_module._STANDBY_POLL for each in seconds] == [True, True]
    outbox.close(connection)
    with engine.connect() as reused:
        assert reused.scalars(sqlalchemy.text(TIMEOUTS)).all() == ["0", "0"]
    engine.dispose()


def name_of(server, outbox=None, **changes):
    with psycopg.connect(server.dsn, **changes) as db:
        return (outbox or PostgresOutbox()).database(db)


def test_all_drivers_and_users_name_a_database_alike_and_its_copies_differently(server):
    with psycopg.connect(server.dsn, autocommit=True) as db:
        db.execute("CREATE ROLE relay LOGIN")
        db.execute("CREATE DATABASE shop")
    with psycopg.connect(server.dsn, dbname="shop") as db:
        db.execute("CREATE SCHEMA tenant")
        PostgresOutbox().create(db)
        PostgresOutbox(table="tenant.holdfast_outbox").create(db)
        (identifier,) = db.execute("SELECT system_identifier FROM pg_control_system()").fetchone()
    with psycopg.connect(server.dsn, autocommit=True) as db:
        db.execute("CREATE DATABASE staging TEMPLATE shop")
    name = f"shop.public@{identifier}"
    assert name_of(server, dbname="shop") == name_of(server, dbname="shop", user="relay") == name
    engine = sqlalchemy.create_engine(
        "postgresql+psycopg://",
        creator=lambda: psycopg.connect(server.dsn, dbname="shop"),
        poolclass=sqlalchemy.NullPool,
    )
    with engine.connect() as connection:
        assert SqlAlchemyOutbox().database(connection) == name
    assert name_of(server, dbname="staging") == f"staging.public@{identifier}"
    assert name_of(server, dbname="shop", options="-c search_path=tenant") == f"shop.tenant@{identifier}"
    with psycopg.connect(server.dsn, dbname="shop") as db:
        db.execute("REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC")
    assert name_of(server, dbname="shop", user="relay") == "shop.public"
