"""A transaction that stays open, as a frozen worker's does, holds up only the records that it has marked."""

import asyncio
import re
from contextlib import ExitStack, suppress
from types import SimpleNamespace

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

from holdfast import Breaker, Record, Retry, Transaction, connect, subscriber
from holdfast import headers as names
from holdfast.chaos import postgres
from holdfast.cluster.levels import LATEST
from holdfast.inbox import PostgresInbox, SqlAlchemyInbox
from holdfast.operations.checkup import check_up
from holdfast.testing import TestBus
from tests.support.sim_callers import OPTIONS
from tests.support.sim_stage import Stage

inbox = PostgresInbox("g")
#: With these options, any charged attempt makes a dead letter.
ONE_ATTEMPT = {"group": "g", "retry": Retry(attempts=1), "dead_letter": "dead"}
EFFECT = "INSERT INTO effects (value) VALUES (%s)"


@pytest.fixture(scope="module")
def server():
    if postgres.find() is None:
        pytest.skip(postgres.MISSING)
    with postgres.Postgres() as running:
        yield running


@pytest.fixture
def db(server):
    """Give empty tables, the connection ``frozen`` for holding marks, and ``own`` for the handler."""
    with ExitStack() as stack:
        own = stack.enter_context(psycopg.connect(server.dsn, autocommit=True))
        own.execute(
            "DROP TABLE IF EXISTS holdfast_inbox, effects; CREATE TABLE effects (id serial, value text)"
        )
        inbox.create(own)
        own.execute("SET statement_timeout = '20s'")  # A wait without a limit must fail the test.
        yield SimpleNamespace(
            own=own,
            frozen=stack.enter_context(psycopg.connect(server.dsn)),
            effects=lambda: [value for (value,) in own.execute("SELECT value FROM effects ORDER BY id")],
        )


def book(db, *records):
    with db.own.transaction():
        for record in records:
            if inbox.begin(db.own, record):
                db.own.execute(EFFECT, [record.value.decode()])


async def hold(bus, db, values, held):
    """Publish values whose first letter is their key, and mark some of them in the frozen transaction."""
    await bus.create_topic("t", partitions=1)
    await bus.create_topic("dead", partitions=1)
    await bus.publish_many("t", values, keys=[value[0] for value in values])
    async for record in bus.replay("t", linearizable=True):
        if record.value.decode() in held:
            assert inbox.begin(db.frozen, record)


def play(db, handler, values, held):
    """Return the effects after ten seconds, and those after the frozen transaction has rolled back."""
    stage = Stage(nodes=1)
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            await hold(bus, db, values, held)
            bus.include(handler)
            running = asyncio.ensure_future(bus.run(signals=False))
            await asyncio.sleep(10)
            meanwhile = db.effects()
            db.frozen.rollback()
            await asyncio.sleep(11)
            assert [each async for each in bus.dead_letters("dead")] == []
            bus.stop()
            await running
            return meanwhile, db.effects()[len(meanwhile) :]

    try:
        return stage.run(main(), process)
    finally:
        stage.front.close()


@pytest.mark.parametrize("batch", [None, 10])
@pytest.mark.parametrize(
    ("ordering", "later"), [("none", ["b0"]), ("key", ["b0", "b1"]), ("partition", ["b0", "b1", "c0"])]
)
def test_only_the_records_behind_a_held_one_wait(db, caplog, batch, ordering, later):
    async def one(record: Record):
        book(db, record)

    async def many(records: list[Record]):
        book(db, *records)

    values = ["a0", "b0", "b1", "c0"]
    handler = subscriber("t", ordering=ordering, batch=batch, **ONE_ATTEMPT)(many if batch else one)
    meanwhile, afterwards = play(db, handler, values, {"b0"})
    assert (sorted(meanwhile), afterwards) == ([each for each in values if each not in later], later)
    assert caplog.text.count("is parked, with no attempt charged") == 1
    assert "failed" not in caplog.text


def test_after_a_minute_the_doctor_says_how_to_end_the_transaction(db):
    stage = Stage(level=LATEST, nodes=1)
    process = stage.program()

    @subscriber("t", **ONE_ATTEMPT)
    async def handle(record: Record):
        book(db, record)

    async def advice_after(bus, seconds):
        await asyncio.sleep(seconds)
        return [it.advice for it in (await check_up(bus, limit=5)).findings if it.kind == "stuck"]

    async def main():
        async with process.client(OPTIONS) as bus:
            await hold(bus, db, ["a0", "b0"], {"a0"})
            bus.include(handle)
            running = asyncio.ensure_future(bus.run(signals=False))
            assert await advice_after(bus, 55) == []
            (advice,) = await advice_after(bus, 10)
            listing, ending = re.findall("`(SELECT .*?)`", advice)
            oldest = db.own.execute(listing).fetchone()[0]
            assert (oldest, db.effects()) == (db.frozen.info.backend_pid, [])
            db.own.execute(ending.replace("PID", f"{oldest}, 10000"))  # The test waits for the session's end.
            db.frozen.close()
            assert await advice_after(bus, 11) == []
            bus.stop()
            await running

    try:
        stage.run(main(), process, limit=120)
    finally:
        stage.front.close()
    assert db.effects() == ["a0", "b0"]


@pytest.mark.parametrize("reaction", ["returns", "raises", "nacks", "acks"])
def test_a_handler_that_catches_the_exception_loses_neither_the_record_nor_an_attempt(db, reaction):
    @subscriber("t", ordering="key", **ONE_ATTEMPT)
    async def handle(record: Record):
        try:
            book(db, record)
        except Exception as error:
            if reaction == "raises":
                raise RuntimeError("the booking failed") from error
            {"nacks": record.nack, "acks": record.ack, "returns": list}[reaction]()

    assert play(db, handle, ["a0", "a1", "b0"], {"a0"}) == (["b0"], ["a0", "a1"])


def test_a_batch_whose_aborted_transaction_goes_unnoticed_is_not_acknowledged(db):
    @subscriber("t", ordering="key", batch=10, **ONE_ATTEMPT)
    async def handle(records: list[Record]):
        with suppress(Exception):
            book(db, *records)

    assert play(db, handle, ["a0", "b0", "c0"], {"b0"}) == (["a0", "c0"], ["b0"])


def test_a_transaction_of_the_brokers_does_not_consume_a_held_record(db):
    @subscriber("t", ordering="key", semantics="exactly_once", **ONE_ATTEMPT)
    async def handle(record: Record, tx: Transaction):
        with suppress(Exception):
            book(db, record)

    assert play(db, handle, ["a0", "b0"], {"a0"}) == (["b0"], ["a0"])


def test_a_held_record_neither_opens_a_breaker_nor_blocks_its_trial(db, caplog):
    failures = ["a0"]

    @subscriber("t", group="g", ordering="key", retry=Retry(initial=8), breaker=Breaker(failures=1, rest=1))
    async def handle(record: Record):
        if failures:
            raise ConnectionError(failures.pop())
        book(db, record)

    meanwhile, afterwards = play(db, handle, ["a0", "b0", "c0"], {"b0"})
    assert (meanwhile[0], sorted(meanwhile + afterwards)) == ("c0", ["a0", "b0", "c0"])
    assert caplog.text.count("the breaker opens") == 1


def test_many_held_marks_cost_little_waiting_and_few_repeats(db):
    waits = []

    class Cursor(psycopg.Cursor):
        def execute(self, text, values=None, **_):
            if isinstance(values, dict) and "wait_ms" in values:
                waits.append(0)
                try:
                    return super().execute(text, values)
                except psycopg.errors.LockNotAvailable:
                    waits[-1] = values["wait_ms"]
                    raise
            return super().execute(text, values)

    @subscriber("t", ordering="none", batch=64, **ONE_ATTEMPT)
    async def handle(records: list[Record]):
        book(db, *records)
        if len(db.effects()) == 32:
            db.own.cursor_factory = psycopg.Cursor

    db.own.cursor_factory = Cursor
    values = [f"a{number:02}" for number in range(64)]
    meanwhile, afterwards = play(db, handle, values, values[::2])
    assert (sorted(meanwhile), sorted(afterwards)) == (values[1::2], values[::2])
    assert 0 < sum(waits) <= 100 + 2 * 31
    assert len(waits) <= 3 * 64


@pytest.mark.parametrize("way", ["thread", "executor", "async", "pipeline", "sqlalchemy", "async sqlalchemy"])
async def test_each_inbox_gives_way_and_skips_the_record_if_the_holder_commits(server, db, way):
    alchemy, begun = SqlAlchemyInbox("g"), []
    engine = sqlalchemy.create_engine(server.url, poolclass=sqlalchemy.NullPool)
    async_engine = create_async_engine(server.url, poolclass=sqlalchemy.NullPool)

    def plain(record: Record):
        if way == "sqlalchemy":
            with engine.begin() as connection:
                begun.append((record.value, alchemy.begin(connection, record)))
            return
        with psycopg.connect(server.dsn) as connection, ExitStack() as stack:
            if way == "pipeline":
                stack.enter_context(connection.pipeline())
            begun.append((record.value, inbox.begin(connection, record)))

    async def awaiting(record: Record):
        if way == "executor":
            await asyncio.get_running_loop().run_in_executor(None, plain, record)
        elif way == "async":
            async with await psycopg.AsyncConnection.connect(server.dsn) as connection:
                begun.append((record.value, await inbox.begin(connection, record)))
        else:
            async with async_engine.begin() as connection:
                begun.append((record.value, await alchemy.begin(connection, record)))

    function = plain if way in ("thread", "pipeline", "sqlalchemy") else awaiting
    async with TestBus(client := connect(), patience=20) as bus:
        await hold(client, db, ["a0", "b0"], {"a0"})
        bus.include(subscriber("t", ordering="key", **ONE_ATTEMPT)(function))
        await bus.settle()
        assert begun == [(b"b0", True)]
        db.frozen.commit()
        await bus.advance(2)
        assert (begun[1:], bus.dead_letters("dead")) == ([(b"a0", False)], [])


def test_a_redriven_copy_gives_way_to_the_holder_of_its_original(db):
    assert inbox.begin(db.frozen, Record("old", 0, 7, None, b"", 0, 99))
    headers = {
        names.REDRIVE_GROUP: "g",
        names.REDRIVE_TOPIC: "old",
        names.REDRIVE_PARTITION: "0",
        names.REDRIVE_OFFSET: "7",
        names.REDRIVE_APPEND_US: "99",
    }

    @subscriber("t", ordering="none", **ONE_ATTEMPT)
    async def handle(record: Record):
        book(db, record._replace(headers=tuple((name, text.encode()) for name, text in headers.items())))

    assert play(db, handle, ["a0"], ()) == ([], ["a0"])


@pytest.mark.parametrize("setting", ["SET lock_timeout = '7s'", "SET LOCAL lock_timeout = '7s'", "SELECT 1"])
def test_an_uncontended_begin_is_one_statement_and_keeps_the_time_limits(db, setting):
    seen, statements = [], []

    class Cursor(psycopg.Cursor):
        def execute(self, text, values=None, **_):
            statements.append(text)
            return super().execute(text, values)

    def limit():
        return db.own.execute("SHOW lock_timeout").fetchone()[0]

    @subscriber("t", **ONE_ATTEMPT)
    async def handle(record: Record):
        with db.own.transaction():
            db.own.execute(setting)
            db.own.cursor_factory = Cursor
            seen.append(inbox.begin(db.own, record))
            db.own.cursor_factory = psycopg.Cursor
            seen.extend((limit(), inbox.begin(db.own, record), limit()))
        seen.append(limit())

    play(db, handle, ["a0"], ())
    inside, after = "7s" if "7s" in setting else "0", "7s" if setting.startswith("SET lock") else "0"
    assert (len(statements), seen) == (1, [True, inside, False, inside, after])


def test_a_short_statement_timeout_does_not_turn_the_wait_into_a_failure(db):
    @subscriber("t", ordering="none", **ONE_ATTEMPT)
    async def handle(record: Record):
        try:
            with db.own.transaction():
                db.own.execute("SET LOCAL statement_timeout = '1s'")
                db.own.execute("SET LOCAL lock_timeout = 0")
                book(db, record)
        finally:
            db.frozen.rollback()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("holdfast.client.handlers.calling.inbox_watch._WAIT", 5)
        assert play(db, handle, ["a0"], {"a0"}) == (["a0"], [])


def test_a_holder_that_commits_behind_the_snapshot_costs_no_attempt(db):
    @subscriber("t", **ONE_ATTEMPT)
    async def handle(record: Record):
        with db.own.transaction():
            db.own.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            db.frozen.commit()
            book(db, record)

    assert play(db, handle, ["a0", "a1"], {"a0"}) == (["a1"], [])


async def test_outside_of_a_call_and_at_most_once_begin_waits_as_the_session_says(db):
    db.own.execute("SET lock_timeout = '1ms'")
    records, errors = [], []

    @subscriber("t", group="keeps")
    async def keep(record: Record):
        records.append(record)

    @subscriber("t", group="g", semantics="at_most_once")
    async def handle(record: Record):
        try:
            book(db, record)
        except psycopg.Error as error:
            errors.append(type(error))

    async with TestBus(client := connect()) as bus:
        await hold(client, db, ["a0"], {"a0"})
        bus.include(keep)
        bus.include(handle)
        await bus.settle()
        assert errors == [psycopg.errors.LockNotAvailable]
        with pytest.raises(psycopg.errors.LockNotAvailable):
            book(db, *records)
