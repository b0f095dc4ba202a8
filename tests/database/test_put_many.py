"""``put_many`` stores what a loop of ``put`` would, with every kind of outbox and driver."""

import inspect
import sqlite3
from contextlib import closing
from datetime import UTC, datetime

import psycopg
import pytest
import sqlalchemy as sa

from holdfast.errors import InvalidArgumentError
from holdfast.outbox import DatabaseError, PostgresOutbox, SqliteOutbox, new_rows
from tests.database.site import Effect

#: An array's text form could mistake these values for its own syntax.
VALUES = [b"", b"NULL", '{"a",\\} 100% :topic', bytes(range(256)), {"cents": 1}, b"\\x00", b" "]
KEYS = [None, None, None, "", b"\0", 7, "NULL"]
TIMES = [datetime(2026, 1, day, tzinfo=UTC) for day in range(7, 0, -1)]


@pytest.fixture(autouse=True)
def small_statements(monkeypatch):
    monkeypatch.setattr(new_rows, "_STATEMENT_ROWS", 3)
    monkeypatch.setattr(new_rows, "_STATEMENT_BYTES", 1_000)


async def done(result):
    return await result if inspect.isawaitable(result) else result


def take(site):
    """Remove all rows, and return them without their numbers."""
    with site.plain.connect() as connection:
        rows = site.database.take(connection, 100, ())
        site.database.finish(connection, [row.identity for row in rows], {})
    return [row._replace(id=0) for row in rows]


async def check_put_many(site, outbox, db):
    tokens, headers = list("gfedcba"), {"by": "import"}
    for value, key, time, token in zip(VALUES, KEYS, TIMES, tokens, strict=True):
        await done(
            outbox.put(db, "t", value, key=key, timestamp=time, idempotency_key=token, headers=headers)
        )
    await done(db.commit())
    singly = take(site)
    assert len(singly) == len(VALUES)
    for end, expected in (db.rollback, []), (db.commit, singly):
        await done(
            outbox.put_many(db, "t", VALUES, KEYS, timestamps=TIMES, idempotency_keys=tokens, headers=headers)
        )
        await done(end())
        assert take(site) == expected

    await done(outbox.put_many(db, "t", []))
    with pytest.raises(InvalidArgumentError):
        await done(outbox.put_many(db, "t", [*VALUES, object()]))
    await done(outbox.put_many(db, "t", (b"same" for _ in range(4))))
    await done(db.commit())
    rows = take(site)
    assert [(row.key, row.value) for row in rows] == [(None, b"same")] * 4
    assert len({row.token for row in rows}) == 4


async def test_a_database_stores_all_rows_in_order_or_none(site):
    db = site.sessions()
    try:
        await check_put_many(site, site.database, db)
    finally:
        await done(db.close())
        await done(site.engine.dispose())


@pytest.mark.parametrize("driver", ["psycopg", "psycopg_async", "pysqlite"])
async def test_a_plain_outbox_stores_all_rows_in_order_or_none(site, request):
    if site.is_postgres:
        kind = psycopg.AsyncConnection if site.is_async else psycopg.Connection
        outbox, db = PostgresOutbox(), await done(kind.connect(request.getfixturevalue("postgres").dsn))
    else:
        outbox, db = SqliteOutbox(), sqlite3.connect(site.plain.url.database)
    try:
        await check_put_many(site, outbox, db)
        if site.is_postgres:
            await done(db.set_autocommit(True))
        else:
            db.isolation_level = None
        with pytest.raises(DatabaseError, match="transaction"):
            await done(outbox.put_many(db, "t", VALUES))
    finally:
        await done(db.close())


@pytest.mark.parametrize("driver", ["psycopg"])
async def test_a_connection_that_binds_on_the_client_stores_the_same_rows(site, postgres):
    with psycopg.connect(postgres.dsn, cursor_factory=psycopg.ClientCursor) as db:
        await check_put_many(site, PostgresOutbox(), db)


@pytest.mark.parametrize(
    ("wrong", "field"),
    [
        ({"topic": ""}, "topic"),
        ({"values": "ab"}, "values"),
        ({"keys": "ab"}, "keys"),
        ({"keys": ["a"]}, "keys"),
        ({"keys": ["a", "b" * 100_000]}, "key"),
        ({"timestamps": TIMES}, "timestamps"),
        ({"idempotency_keys": ["a"]}, "idempotency_keys"),
        ({"idempotency_keys": ["a", ""]}, "idempotency_key"),
    ],
)
def test_an_invalid_argument_is_named_and_stores_nothing(wrong, field):
    outbox = SqliteOutbox()
    with closing(sqlite3.connect(":memory:")) as db:
        outbox.create(db)
        with pytest.raises(InvalidArgumentError) as raised:
            outbox.put_many(db, **{"topic": "t", "values": ["a", "b"]} | wrong)
        assert raised.value.metadata["field"] == field
        assert outbox.take(db, 10, ()) == []


@pytest.mark.parametrize("driver", ["psycopg"])
def test_the_session_is_flushed_first_and_each_statement_is_bounded(site):
    inserted = []
    with site.sessions.begin() as db:
        sa.event.listen(
            db.connection(), "after_cursor_execute", lambda _, it, *__: inserted.append(it.rowcount)
        )
        db.add(Effect(name="flushed"))
        site.database.put_many(db, "t", [bytes(600)] * 2 + [b""] * 5)
    site.engine.dispose()
    assert inserted == [1, 2, 3, 2]


@pytest.mark.parametrize("driver", ["pysqlite"])
def test_a_session_in_autocommit_is_refused(site):
    with (
        site.plain.connect().execution_options(isolation_level="AUTOCOMMIT") as db,
        pytest.raises(DatabaseError, match="AUTOCOMMIT"),
    ):
        site.database.put_many(db, "t", VALUES)
