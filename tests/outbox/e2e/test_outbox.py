"""Records published when a transaction commits: real brokers, and a real PostgreSQL."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import holdfast
from holdfast.chaos import postgres
from holdfast.inbox import PostgresInbox, SqlAlchemyInbox
from holdfast.operations.checkup import check_up
from holdfast.outbox import DatabaseError, PostgresOutbox, Relay, SqlAlchemyOutbox, SqliteOutbox
from tests.support.brokers import single
from tests.support.waiting import eventually

#: Publishes an outbox and is killed once its first rows have been acknowledged and not deleted.
KILLED = """
import asyncio, os, signal, sqlite3, sys
import holdfast
from holdfast.outbox import Relay, SqliteOutbox

class Doomed(SqliteOutbox):
    def finish(self, connection, done, failed):
        os.kill(os.getpid(), signal.SIGKILL)

async def main(address, path):
    async with holdfast.connect(address) as bus:
        await Relay(bus, Doomed(), lambda: sqlite3.connect(path), batch=10).run()

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.fixture(scope="module")
def server() -> Iterator[postgres.Postgres]:
    if postgres.find() is None:
        pytest.skip(f"outbox in PostgreSQL: {postgres.MISSING}")
    with postgres.Postgres(tcp=True) as running:
        yield running


@pytest.fixture
def clean(server: postgres.Postgres) -> postgres.Postgres:
    with psycopg.connect(server.dsn) as connection:
        connection.execute("DROP TABLE IF EXISTS holdfast_outbox")
        PostgresOutbox().create(connection)
    return server


@pytest.fixture
def watch(clean: postgres.Postgres) -> Iterator[psycopg.Connection]:
    with contextlib.closing(psycopg.connect(clean.dsn, autocommit=True)) as connection:
        yield connection


class Guarded(PostgresOutbox):
    """Counts how often a relay was told that another has the lock, and how often a relay read rows."""

    refused = reads = 0

    def lock(self, connection: Any) -> bool:
        locked = super().lock(connection)
        self.refused += not locked
        return locked

    def take(self, *arguments: Any) -> list[Any]:
        self.reads += 1
        return super().take(*arguments)


async def publish_all(bus: Any, outbox: Any, connect: Callable[[], Any], left: Callable[[], int]) -> Relay:
    relay = Relay(bus, outbox, connect, poll=0.02)
    task = asyncio.create_task(relay.run())
    await eventually(lambda: left() == 0)
    relay.stop()
    await task
    return relay


async def stored(bus: holdfast.Client, topic: str) -> list[bytes]:
    return [record.value async for record in bus.replay(topic)]


async def test_a_relay_killed_before_it_deletes_stores_nothing_twice(tmp_path: Path) -> None:
    path = str(tmp_path / "db")

    def left() -> int:
        count: int = watch.execute("SELECT count(*) FROM holdfast_outbox").fetchone()[0]
        return count

    outbox, watch = SqliteOutbox(), sqlite3.connect(path)
    outbox.create(watch)
    for number in range(25):
        outbox.put(watch, "orders", b"%d" % number, key="k")
    watch.commit()
    async with holdfast.testing.embedded_broker() as address, holdfast.connect(address) as bus:
        await bus.create_topic("orders", partitions=3, idempotency_ttl_ms=60_000)
        for _ in range(2):
            killed = await asyncio.create_subprocess_exec(sys.executable, "-c", KILLED, address, path)
            async with asyncio.timeout(60):
                assert await killed.wait() == -9
        assert left() == 25
        assert await stored(bus, "orders") == [b"%d" % n for n in range(10)], "as far as it came, once"
        await publish_all(bus, outbox, lambda: sqlite3.connect(path), left)
        assert await stored(bus, "orders") == [b"%d" % n for n in range(25)]
    watch.close()


async def test_a_topic_without_a_window_is_refused(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    outbox, watch = SqliteOutbox(), sqlite3.connect(tmp_path / "db")
    outbox.create(watch)
    outbox.put(watch, "orders", b"v")
    watch.commit()
    async with holdfast.testing.embedded() as bus:
        await bus.create_topic("orders", partitions=1, idempotency_ttl="none")
        relay = Relay(bus, outbox, lambda: sqlite3.connect(tmp_path / "db"), poll=0.02)
        task = asyncio.create_task(relay.run())
        with caplog.at_level(logging.WARNING):
            await eventually(lambda: "no idempotency_ttl" in caplog.text)
        relay.stop()
        await task
        assert await stored(bus, "orders") == []
    assert watch.execute("SELECT count(*) FROM holdfast_outbox").fetchone() == (1,)
    watch.close()


async def test_with_postgres_one_relay_publishes_and_a_standby_takes_over(
    clean: postgres.Postgres, watch: psycopg.Connection
) -> None:
    outbox = Guarded()

    def left() -> int:
        return len(watch.execute("SELECT 1 FROM holdfast_outbox").fetchall())

    with pytest.raises(DatabaseError, match="transaction"):
        outbox.put(watch, "orders", b"v")
    async with await psycopg.AsyncConnection.connect(clean.dsn) as connection:
        await outbox.create(connection)
        await outbox.put(connection, "orders", b"gone")
        await connection.rollback()
        for number in range(30):
            await outbox.put(connection, "orders", b"%d" % number, headers={"n": b"%d" % number})
    async with holdfast.testing.embedded() as bus:
        await bus.create_topic("orders", partitions=1, idempotency_ttl_ms=60_000)
        first = await publish_all(bus, outbox, lambda: psycopg.connect(clean.dsn), left)
        assert first.published == 30
        records = [record async for record in bus.replay("orders")]
        assert [record.value for record in records] == [b"%d" % n for n in range(30)]
        assert [record.header("n") for record in records] == [b"%d" % n for n in range(30)]

        standby = Relay(bus, outbox, lambda: psycopg.connect(clean.dsn), poll=0.02)
        with psycopg.connect(clean.dsn) as holder:
            assert outbox.lock(holder)
            with watch.transaction():
                outbox.put(watch, "orders", b"later")
            reads, refused = outbox.reads, outbox.refused
            task = asyncio.create_task(standby.run())
            # The relay asks again only after a whole round, in which it could have read the row.
            await eventually(lambda: outbox.refused >= refused + 2)
            assert (outbox.reads, left()) == (reads, 1), "another relay has the lock"
        await eventually(lambda: left() == 0)
        clean.kill()
        clean.start()
        with psycopg.connect(clean.dsn) as connection_2:
            outbox.put(connection_2, "orders", b"after the crash")
        async with asyncio.timeout(60):
            await eventually(
                lambda: stored(bus, "orders"), lambda found: found[-1] == b"after the crash", interval=0.05
            )
        standby.stop()
        await task


def test_the_lock_of_a_relay_whose_machine_is_gone_ends_soon(clean: postgres.Postgres) -> None:
    """By default PostgreSQL would ask after two hours, and another relay wait for so long."""
    with psycopg.connect(clean.tcp_dsn) as relay:
        assert PostgresOutbox().lock(relay)
        names = ("tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_keepalives_count", "tcp_user_timeout")
        shown = [relay.execute(f"SHOW {name}").fetchone() for name in names]
        assert shown == [("10",), ("5",), ("3",), ("25000",)]


def test_a_role_without_the_create_privilege_uses_the_existing_table(clean: postgres.Postgres) -> None:
    with psycopg.connect(clean.dsn) as connection:
        connection.execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC")  # as PostgreSQL 15 has it
        connection.execute("SET ROLE pg_monitor")
        PostgresOutbox().create(connection)
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            PostgresOutbox(table="another").create(connection)


def test_the_privileges_in_the_guide_are_enough(clean):
    guide = (Path(__file__).parents[3] / "docs/reference/relays.md").read_text()
    outbox, inbox = PostgresOutbox(), PostgresInbox("ledger")
    record = holdfast.Record("orders", 0, 0, None, b"", 0, 0)

    def relay(db):
        assert outbox.lock(db)
        done, refused = outbox.take(db, 2, [], strict_order=True)
        outbox.finish(db, [done.identity], {refused.identity: "refused"})
        return outbox.backlog(db)["orders"].set_aside, outbox.resend(db)

    steps = [
        (lambda db: [outbox.put(db, "orders", b"v") for _ in range(2)], [None, None]),
        (relay, (1, 1)),
        (lambda db: [inbox.begin(db, record) for _ in range(2)], [True, False]),
        (lambda db: inbox.prune(db, {("orders", 0): 1}, keep=0), 1),
    ]
    rows = re.findall(r"\| (outbox|inbox) \| `(.+)` \|", guide)
    with psycopg.connect(clean.dsn) as db:
        inbox.create(db)
        for number, ((table, privileges), (step, result)) in enumerate(zip(rows, steps, strict=True)):
            db.execute(f"CREATE ROLE r{number}; GRANT {privileges} ON holdfast_{table} TO r{number}")
            db.execute(f"SET ROLE r{number}")
            assert step(db) == result
            db.execute("RESET ROLE")
        db.execute("DROP TABLE holdfast_inbox")


def test_a_backlog_is_not_read_whole_for_each_batch(clean: postgres.Postgres) -> None:
    plan: list[Any] = []

    class Explained(PostgresOutbox):
        def _query(self, connection: Any, text: str, values: Mapping[str, Any]) -> list[Any]:
            plan.extend(super()._query(connection, "EXPLAIN " + text, values))
            return []

    with psycopg.connect(clean.dsn) as connection:
        connection.execute(
            "INSERT INTO holdfast_outbox (token, topic, body, headers, created_us) "
            "SELECT 'x', 't', 'x', 'x', number FROM generate_series(1, 20000) AS number"
        )
        Explained().take(connection, 500, [])
    text = "\n".join(line for (line,) in plan)
    assert "Index Scan" in text, text
    assert "Seq Scan" not in text, text


def test_outboxes_of_one_name_in_several_schemas_have_a_relay_each(clean: postgres.Postgres) -> None:
    outbox = PostgresOutbox()
    with psycopg.connect(clean.dsn) as one, psycopg.connect(clean.dsn) as two:
        assert outbox.lock(one)
        assert PostgresOutbox(table="public.holdfast_outbox").lock(two) is False, "the same table"
        two.execute("CREATE SCHEMA tenant")
        two.execute("SET search_path = tenant")
        outbox.create(two)
        assert outbox.lock(two)


async def test_the_outbox_works_with_sqlalchemy(clean: postgres.Postgres) -> None:
    outbox = SqlAlchemyOutbox()
    engine = sqlalchemy.create_engine(clean.url)
    asynchronous = create_async_engine(clean.url)
    async with AsyncSession(asynchronous) as session, session.begin():
        await outbox.create(session)
        await outbox.put(session, "orders", b"1", key=b"\x00\xff")
    with engine.begin() as connection:
        outbox.put(connection, "orders", b"2")

    def left() -> int:
        with engine.connect() as watch:
            return len(watch.execute(sqlalchemy.text("SELECT 1 FROM holdfast_outbox")).fetchall())

    async with holdfast.testing.embedded() as bus:
        await bus.create_topic("orders", partitions=1, idempotency_ttl_ms=60_000)
        await publish_all(bus, outbox, engine.connect, left)
        assert await stored(bus, "orders") == [b"1", b"2"]
    with psycopg.connect(clean.dsn) as other:
        assert PostgresOutbox().lock(other), "the engine's pool has the relay's connection, without its lock"
    await asynchronous.dispose()
    engine.dispose()


def test_the_relay_needs_no_driver_but_its_own() -> None:
    code = (
        "import sys\n"
        "sys.modules['psycopg'] = sys.modules['sqlalchemy'] = None\n"
        "from holdfast.outbox import PostgresOutbox, Relay, SqlAlchemyOutbox, SqliteOutbox\n"
        "PostgresOutbox(), SqlAlchemyOutbox(), SqliteOutbox()\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


async def test_a_refused_row_is_a_finding_until_it_is_resent(clean, watch, tmp_path, monkeypatch):
    monkeypatch.setattr("holdfast.outbox.relay.REPORT_EVERY", 0.02)
    outbox = PostgresOutbox()
    with watch.transaction():
        outbox.put(watch, "parcels", {"id": 1})
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:

        async def until_findings(*titles):
            async with asyncio.timeout(20):
                while (
                    tuple(it.title for it in (await check_up(bus, limit=5)).findings if "Outbox" in it.title)
                    != titles
                ):
                    pass

        await bus.create_topic("parcels", idempotency_ttl_ms="1d")
        await bus.set_schema("parcels", int)
        relay = Relay(bus, outbox, lambda: psycopg.connect(clean.dsn), poll=0.01)
        running = asyncio.create_task(relay.run())
        name = f"'holdfast_outbox' in {outbox.database(watch)!r}"
        await until_findings(f"Outbox {name} has set aside 1 row for topic 'parcels'")
        await bus.delete_schema("parcels")
        assert outbox.resend(watch, "other") == 0
        async with await psycopg.AsyncConnection.connect(clean.dsn) as connection:
            assert await outbox.resend(connection) == 1
        await until_findings()
        await eventually(lambda: relay.published)
        relay.stop()
        await running
        assert [each.value async for each in bus.replay("parcels")] == [b'{"id":1}']


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
@pytest.mark.parametrize("maker", ["create", "migration"])
def test_alembic_makes_and_keeps_the_outbox_and_the_inbox(request, kind, maker):
    from alembic.autogenerate import compare_metadata, produce_migrations, render_python_code
    from alembic.migration import MigrationContext
    from alembic.operations import Operations

    metadata = sqlalchemy.MetaData(
        naming_convention={"ix": "ix_%(constraint_name)s", "pk": "pk_%(table_name)s"}
    )
    outbox = SqlAlchemyOutbox(metadata=metadata)
    inbox, _ = (SqlAlchemyInbox(name, metadata=metadata) for name in "ab")
    if kind == "sqlite":
        engine = sqlalchemy.create_engine("sqlite://")
    else:
        dsn = request.getfixturevalue("server").dsn
        engine = sqlalchemy.create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(dsn))
    request.addfinalizer(engine.dispose)
    with engine.connect() as db:
        if kind == "postgresql":
            db.exec_driver_sql("CREATE SCHEMA migrated; SET LOCAL search_path = migrated")
        context = MigrationContext.configure(db, opts={"compare_server_default": True})
        if maker == "migration":
            code = render_python_code(produce_migrations(context, metadata).upgrade_ops)
            exec(f"if True:\n{code}", {"op": Operations(context), "sa": sqlalchemy})
        else:
            outbox.create(db)
            inbox.create(db)
        steps = [step[0] for step in compare_metadata(context, metadata)]
        assert steps == (["add_index"] if (kind, maker) == ("sqlite", "create") else [])
        for number in (1, 2):
            outbox.put(db, "parcels", b"")
            assert db.exec_driver_sql("DELETE FROM holdfast_outbox RETURNING id").all() == [(number,)]
        assert outbox.resend(db) == 0
        record = SimpleNamespace(topic="t", partition=0, offset=0, append_time_us=0, headers=(), replay="")
        assert [inbox.begin(db, record) for _ in range(2)] == [True, False]
