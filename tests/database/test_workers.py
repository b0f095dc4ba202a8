"""What a worker does for a ``Database``: it relays, and it warns of what would hold it up."""

import asyncio
import os
from contextvars import ContextVar
from unittest.mock import Mock

import pytest
import sqlalchemy as sa
from opentelemetry import trace
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import sessionmaker

import holdfast
from holdfast.inbox import DatabaseError
from holdfast.integrations.sqlalchemy import Database, relaying
from holdfast.testing import TestBus
from tests.database.site import Base, Effect, Site
from tests.support.waiting import eventually

LOCKS = "SELECT pid FROM pg_locks WHERE locktype = 'advisory'"


def put(site):
    with site.plain.begin() as connection:
        site.database.put(connection, "out", "x")


@pytest.mark.parametrize("driver", ["psycopg", pytest.param("pysqlite", marks=pytest.mark.quick)])
def test_a_synchronous_test_runs_handlers_and_the_relay(site):
    site.bus = holdfast.connect_sync(lazy=True)
    site.bus.include(site.database)
    site.on(lambda db, _: site.database.put(db, "out", "x"))
    with site.test_bus() as test:
        test.create_topic("out", idempotency_ttl_ms=60_000)
        test.publish("in", "x")
        test.settle()
        assert len(test.records("out")) == 1


@pytest.mark.parametrize("driver", ["aiosqlite", "pysqlite"])
async def test_an_event_keeps_its_trace_through_the_workers_relay(site):
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(7, 8, False, trace.TraceFlags(1)))):
        put(site)
    site.bus.include(site.database)
    async with site.test_bus() as test:
        test.create_topic("out", idempotency_ttl_ms=60_000)
        await test.settle()
        assert b"%032x" % 7 in dict(test.records("out")[0].headers)["traceparent"]


async def test_a_test_bus_takes_a_database_and_frees_its_connections(site):
    put(site)
    async with TestBus(patience=60) as test:
        test.create_topic("out", idempotency_ttl_ms=60_000)
        test.include(site.database)
        await test.settle()
        assert len(test.records("out")) == 1
        assert site.engine.pool.checkedout() == 0, "the relay must leave the pool to the handlers"
    assert site.engine.pool.checkedin() == 0
    assert not site.is_postgres or site.rows(LOCKS) == []


@pytest.mark.parametrize(("concurrency", "warns"), [(3, False), (4, True)])
@pytest.mark.parametrize("driver", ["aiosqlite", "pysqlite"])
async def test_a_small_pool_gets_a_warning(url, caplog, concurrency, warns):
    site = Site(url, pool_size=1, max_overflow=2)
    site.plain.dispose()
    site.on(Mock(), ordering="key", concurrency=concurrency)
    async with site.test_bus() as test:
        await test.settle()
    assert ("pool_size=4" in caplog.text) == warns


@pytest.mark.parametrize("driver", ["aiosqlite", "pysqlite"])
async def test_a_forgotten_include_gets_a_warning_when_a_row_waits(site, caplog, monkeypatch):
    monkeypatch.setattr(relaying, "_LOOK_SECONDS", 0.01)
    monkeypatch.setattr(relaying, "_oldest_row", looks := Mock(wraps=relaying._oldest_row))
    site.on(Mock())
    async with site.test_bus() as test:
        await test.settle()
        await eventually(lambda: looks.call_count > 3)
        assert "runs no relay" not in caplog.text
        await asyncio.to_thread(put, site)  # The worker's read must be able to end meanwhile.
        await eventually(lambda: "add bus.include(database)" in caplog.text)


@pytest.mark.parametrize("driver", ["aiosqlite", "pysqlite"])
async def test_an_engines_listeners_see_the_callers_context(site):
    tenant, seen = ContextVar("tenant", default=None), []
    plain = getattr(site.engine, "sync_engine", site.engine)
    sa.event.listen(plain, "begin", lambda _: seen.append(tenant.get()))
    tenant.set("acme")
    await relaying._oldest_row(site.engine, "holdfast_outbox")
    await relaying.off_loop(site.engine, lambda engine: engine.dispose())
    assert seen == ["acme"]


@pytest.mark.parametrize("driver", ["psycopg_async", "psycopg"])
async def test_the_relay_takes_no_lock_through_a_transaction_pooler(site, caplog, monkeypatch):
    monkeypatch.setattr(relaying, "SESSION", "SELECT 7")  # All connections seem to have one session.
    put(site)
    site.bus.include(site.database)
    async with site.test_bus() as test:
        test.create_topic("out", idempotency_ttl_ms=60_000)
        await test.settle()
        assert test.records("out") == site.rows(LOCKS) == []
    assert "such as PgBouncer" in caplog.text


@pytest.mark.parametrize(
    ("sessions", "reason"),
    [
        (sessionmaker(), "bound to an engine"),
        (sessionmaker(sa.create_engine("sqlite://")), "SQLite a file"),
        (sessionmaker(create_async_engine("sqlite+aiosqlite://")), "does not fit its AsyncEngine"),
    ],
)
async def test_an_unfit_engine_stops_the_worker(sessions, reason):
    async with TestBus() as test:
        test.include(Database(sessions, sa.MetaData()))
        with pytest.raises(DatabaseError, match=reason):
            await test.settle()


@pytest.mark.parametrize("driver", ["psycopg_async", "pysqlite"])
async def test_the_relay_logs_the_databases_own_words_for_a_missing_table(site, caplog):
    Base.metadata.drop_all(site.plain)
    site.bus.include(site.database)
    async with site.test_bus() as test:
        await test.settle()
    assert "UndefinedTable: relation" in caplog.text or "no such table: holdfast_outbox; retry" in caplog.text


@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
async def test_a_forked_child_keeps_no_connection_of_its_worker(site):
    if not site.is_postgres:
        pytest.skip("SQLite has no sessions that a child could keep open")

    def sockets():
        paths = (f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd"))
        return sum(os.path.realpath(path).rpartition("/")[2].startswith("socket:") for path in paths)

    def work(db, _):
        db.add(Effect(name="before"))
        db.flush()
        in_parent = sockets()
        if not (child := os.fork()):
            os._exit(in_parent - sockets())
        dropped.append(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        db.add(Effect(name="after"))

    dropped = []
    site.on(work)
    site.bus.include(site.database)
    async with site.test_bus() as test:
        await test.settle()
        await test.publish("in", "x")
        await test.settle()
    assert dropped == [2], "the relay's connection and the handler's"
    assert site.rows() == ["after", "before"]


def test_mysql_gets_a_warning_before_any_table_is_created(caplog):
    engine = sa.create_engine("mysql+pymysql://", module=Mock(paramstyle="format"))
    Database(sessionmaker(engine), sa.MetaData())
    assert "mysql is not supported" in caplog.text
