"""With each driver, a commit wakes the relay, and an empty read is one statement."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import Mock

import psycopg
import pytest
import sqlalchemy as sa

from holdfast.database.sqlalchemy import statement
from holdfast.integrations.sqlalchemy.relaying import OwnOutbox
from holdfast.outbox import PostgresOutbox, Relay, SqlAlchemyOutbox
from holdfast.outbox.pace import Pace
from tests.support.publishers import Accepting

LAST_STATEMENTS = "SELECT query FROM pg_stat_activity JOIN pg_locks USING (pid) WHERE locktype = 'advisory'"


@pytest.fixture
def pauses(monkeypatch):
    """Make the relay's pauses endless, and return a queue that gets an item when a pause begins."""
    queue = asyncio.Queue()
    monkeypatch.setattr(Pace, "pause", property(lambda _: queue.put_nowait(None) or 3600))
    return queue


@asynccontextmanager
async def paused(pauses, outbox, connect):
    relay = Relay(Accepting(), outbox, connect, strict_order=True)
    async with relay._running(Mock()), asyncio.timeout(60):
        await pauses.get()
        yield relay


async def test_a_handlers_commit_wakes_the_relay(site, pauses):
    site.on(lambda db, _: site.database.put(db, "out", b"a"))
    async with site.test_bus() as test, paused(pauses, OwnOutbox(), site.engine.connect) as relay:
        await test.publish("in", "x")
        await test.settle()
        await pauses.get()
        assert relay.published == 1
        if site.is_postgres:
            assert [query.split()[0] for query in site.rows(LAST_STATEMENTS)] == ["SELECT"]


@pytest.mark.parametrize("driver", ["psycopg"])
@pytest.mark.parametrize("has_listener", [False, True])
async def test_a_request_wakes_a_plain_relay_and_the_pool_keeps_its_transactions(site, pauses, has_listener):
    if has_listener:
        sa.event.listen(site.engine, "begin", lambda _: None)
    async with paused(pauses, SqlAlchemyOutbox(), site.engine.connect) as relay:
        with site.sessions.begin() as db:
            site.database.put(db, "out", b"a")
        await pauses.get()
        assert relay.published == 1
        assert (site.rows(LAST_STATEMENTS) == ["COMMIT"]) == has_listener
    with site.engine.connect() as one, site.engine.connect() as other:
        assert not any(each.connection.autocommit for each in (one, other))
    site.engine.dispose()


@pytest.mark.parametrize("driver", ["psycopg"])
async def test_a_connection_of_psycopg_is_in_autocommit_only_while_the_relay_has_it(site, postgres, pauses):
    outbox = PostgresOutbox()
    with psycopg.connect(postgres.dsn) as pooled:
        pooled.close = Mock()
        async with paused(pauses, outbox, lambda: pooled) as relay:
            with psycopg.connect(postgres.dsn) as db:
                outbox.put(db, "out", b"a")
            await pauses.get()
            assert relay.published == 1
            assert [query.split()[0] for query in site.rows(LAST_STATEMENTS)] == ["SELECT"]
        del pooled.close
        assert not pooled.autocommit


@pytest.mark.parametrize("driver", ["psycopg", "pysqlite"])
@pytest.mark.parametrize("held_back", [0, 3])
def test_an_empty_read_in_strict_order_is_one_query(site, held_back):
    with site.plain.connect() as connection:
        for _ in range(held_back):
            site.database.put(connection, "out", b"a", key="k")
        connection.exec_driver_sql("UPDATE holdfast_outbox SET failed = 'no' WHERE id = 1")
        sa.event.listen(connection, "before_cursor_execute", executed := Mock())
        assert site.database.take(connection, 500, (), strict_order=True) == []
        assert executed.call_count == 1


@pytest.mark.parametrize("driver", ["psycopg", "pysqlite"])
def test_a_read_in_strict_order_is_one_query_until_it_meets_a_failed_row(site):
    def take():
        executed.reset_mock()
        return [row.id for row in site.database.take(connection, 500, (), True)], executed.call_count

    with site.plain.connect() as connection:
        site.database.put_many(connection, "out", [b"a"] * 3, ["k", "k", "other"])
        sa.event.listen(connection, "before_cursor_execute", executed := Mock())
        site.database.backlog(connection)
        assert take() == ([1, 2, 3], 1)
        connection.exec_driver_sql("UPDATE holdfast_outbox SET failed = 'no' WHERE id = 1")
        assert take() == ([3], 3)
        site.database.backlog(connection)
        assert take() == ([3], 2)
        site.database.resend(connection)
        site.database.backlog(connection)
        assert take() == ([1, 2, 3], 1)


def test_a_statement_is_parsed_once_unless_it_lists_rows():
    assert statement("SELECT :a") is statement("SELECT :a")
    listing = f"SELECT 1 WHERE 1 IN ({', '.join('1' * 1_000)})"
    assert statement(listing) is not statement(listing)
