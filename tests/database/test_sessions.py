"""With ``once=database``, work and mark commit together, whatever a handler does with its session."""

import asyncio
import threading
from contextlib import suppress
from typing import Literal

import pytest
import sqlalchemy as sa
from pydantic import BaseModel
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session, sessionmaker

import holdfast
from holdfast.inbox import DatabaseError, SqlAlchemyInbox
from holdfast.integrations.sqlalchemy import Database
from tests.database.site import Base, Effect
from tests.support.waiting import eventually


def fail(*_):
    raise ValueError("no")


def catch_an_error(db, _):
    with suppress(sa.exc.DBAPIError):
        db.execute(sa.text("SELECT * FROM missing"))


def catch_an_error_outside_the_savepoint(db, record):
    connection = db.connection()
    db.commit()
    catch_an_error(connection, record)


def catch_a_failed_flush(db, _):
    with suppress(sa.exc.IntegrityError):
        db.add(Effect(name=None))
        db.flush()


def close(db, _):
    with db:
        pass


def commit_the_connection(db, _):
    with suppress(DatabaseError):
        db.connection().commit()


ENDS = {
    "raise": fail,
    "nack": lambda db, record: record.nack(),
    "park": lambda db, record: record.park(1),
    "release": lambda db, record: record.release(),
    "commit, then raise": lambda db, record: (db.commit(), fail()),
    "commit, then nack": lambda db, record: (db.commit(), record.nack()),
    "caught error": catch_an_error,
    "caught error outside the savepoint": catch_an_error_outside_the_savepoint,
    "caught flush": catch_a_failed_flush,
    "close": close,
    "COMMIT after a comment": lambda db, record: (db.execute(sa.text("-- done\nCOMMIT")), fail()),
    "COMMIT in a script": lambda db, record: (db.execute(sa.text("SELECT 1; COMMIT;")), fail()),
    "END in a script": lambda db, record: (db.execute(sa.text("SELECT 1; END")), fail()),
    "ABORT in a script": lambda db, record: db.execute(sa.text("SELECT 1; ABORT; SELECT 2")),
    "commit of the connection": commit_the_connection,
    "rollback of the connection": lambda db, record: db.connection().rollback(),
    "rollback of the connection after a commit": lambda db, record: (db.commit(), db.get_bind().rollback()),
    "rollback of the connection before a commit": lambda db, record: (db.get_bind().rollback(), db.commit()),
    "rollback, then raise": lambda db, record: (db.rollback(), fail()),
    "caught error, then commit": lambda db, record: (catch_an_error(db, record), db.commit()),
    "COMMIT": lambda db, record: db.execute(sa.text("commit")),
    "ROLLBACK": lambda db, record: db.execute(sa.text("rollback")),
}


@pytest.mark.parametrize("end", ENDS)
async def test_a_first_call_that_ends_badly_leaves_nothing(site, end):
    calls = []

    def work(db, record):
        calls.append(name := f"call {len(calls) + 1}")
        db.add(Effect(name=name))
        site.database.put(db, "out", name)
        if len(calls) == 1:
            ENDS[end](db, record)

    site.on(work)
    site.bus.include(site.database)
    async with site.test_bus() as test:
        await site.play(test)
        # SQLite goes on after a failed statement, so there the first call is complete.
        kept = "call 1" if end.startswith("caught error") and not site.is_postgres else "call 2"
        assert site.rows() == [kept] == [record.value.decode() for record in test.records("out")]


async def test_the_sessions_own_transactions_work_as_usual(site):
    def work(db, _):
        with db.begin():
            db.add(Effect(name="a"))
        db.add(Effect(name="undone"))
        db.flush()
        db.rollback()
        with db:
            db.add(Effect(name="b"))
            db.commit()
        with suppress(sa.exc.IntegrityError), db.begin_nested():
            db.add(Effect(name=None))
        db.add(Effect(name="c"))

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
        assert test.dead_letters("dead") == []
    assert site.rows() == ["a", "b", "c"]


@pytest.mark.parametrize("fault", [lambda *_: None, catch_an_error, catch_a_failed_flush])
async def test_a_rollback_before_any_commit_keeps_the_mark(site, fault):
    def work(db, record):
        for _ in range(2):
            with db.begin_nested():
                db.add(Effect(name="undone"))
            fault(db, record)
            db.rollback()
        db.add(Effect(name="a"))

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
        assert test.attempts("g") == [1, 1]
        assert (site.rows(), site.marks()) == (["a"], ["g"])


@pytest.mark.parametrize("driver", ["psycopg_async", "psycopg"])
async def test_a_call_ends_if_another_one_has_taken_the_mark_during_its_rollback(site):
    def work(db, record):
        def overtake(_):
            with site.plain.begin() as other:
                assert SqlAlchemyInbox("g").begin(other, record)

        sa.event.listen(db, "after_rollback", overtake, once=True)
        db.connection()
        with suppress(DatabaseError):
            db.rollback()
        db.add(Effect(name="repeated"))
        db.commit()

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
        assert test.dead_letters("dead") == []
    assert site.rows() == []


async def test_listeners_of_after_commit_run_after_the_real_commit_and_cannot_fail_it(site, caplog):
    seen = []

    def work(db, record):
        effect = Effect(name="a")
        sa.event.listen(db, "after_commit", lambda _: (seen.append((effect.name, site.rows())), fail()))
        db.add(effect)
        db.commit()
        db.refresh(effect)
        if record.attempt == 1:
            fail()

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
        assert test.dead_letters("dead") == []
    assert seen == [("a", ["a"])]
    assert "an after_commit listener of in" in caplog.text


async def test_a_write_of_an_after_commit_listener_is_not_dropped_silently(site, caplog):
    def work(db, _):
        sa.event.listen(db, "after_commit", lambda _: db.execute(sa.insert(Effect).values(name="late")))
        db.add(Effect(name="a"))

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
    assert site.rows() == ["a"]
    assert "an after_commit listener of in" in caplog.text
    assert "no further SQL can be emitted" in caplog.text


async def test_work_is_stored_if_the_handler_has_replaced_commit_with_flush(site):
    committed = []

    def work(db, _):
        sa.event.listen(db, "after_commit", lambda _: committed.append(site.rows()))
        db.commit = db.flush
        db.add(Effect(name="a"))

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
    assert (site.rows(), committed) == (["a"], [["a"]])


async def test_the_sessions_events_come_in_their_usual_order(site, caplog):
    events = []

    def work(db, _):
        for name in ("before_commit", "after_flush", "after_commit", "after_transaction_end"):
            sa.event.listen(db, name, lambda *_, name=name: events.append((name, bool(db.get_transaction()))))
        db.add(Effect(name="a"))

    with Session(site.plain) as db:
        work(db, None)
        db.commit()
    usual = events.copy()
    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
    assert events == usual * 2
    assert "after_commit" not in caplog.text


@pytest.mark.parametrize("listens", [False, True])
@pytest.mark.parametrize("commit", [Session.commit, lambda db: db.begin_nested().commit()])
@pytest.mark.parametrize("driver", ["psycopg"])
async def test_an_early_commit_gets_one_warning_if_after_commit_has_listeners(site, caplog, commit, listens):
    if listens:
        sa.event.listen(site.sessions, "after_commit", lambda _: None)
    site.on(lambda db, _: commit(db))
    async with site.test_bus() as test:
        await test.publish("in", "first")
        await site.play(test)
    assert caplog.text.count("the listeners of after_commit run only once") == listens


@pytest.mark.parametrize("driver", ["psycopg_async", "psycopg"])
async def test_a_refused_commit_fails_the_call_and_runs_no_listener(site):
    committed = []

    def work(db, record):
        sa.event.listen(db, "after_commit", lambda _: committed.append(record.attempt))
        db.execute(sa.text("ALTER TABLE effects ADD UNIQUE (name) DEFERRABLE INITIALLY DEFERRED"))
        db.add_all([Effect(name="1"), Effect(name=str(record.attempt))])

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
    assert (site.rows(), committed) == (["1", "2"], [2])


@pytest.mark.parametrize("driver", ["psycopg_async", "psycopg"])
async def test_a_rollback_after_a_lost_connection_is_no_second_session(site, caplog):
    def work(db, record):
        with suppress(sa.exc.DBAPIError):
            db.execute(sa.text("SELECT pg_terminate_backend(pg_backend_pid())"))
        db.rollback()
        db.add(Effect(name=f"call {record.attempt}"))

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
    assert site.rows() == ["call 1"]
    assert "second session" not in caplog.text


async def test_an_after_commit_listener_may_query_in_another_session(site, caplog):
    seen = []

    def look(db):
        with Session(db.get_bind().engine) as other:
            seen.extend(other.scalars(sa.select(Effect.name)))

    def work(db, _):
        sa.event.listen(db, "after_commit", look)
        db.add(Effect(name="a"))

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
    assert seen == ["a"]
    assert "second session" not in caplog.text


async def test_a_handler_may_define_a_routine_whose_body_has_an_end(site):
    def work(db, _):
        function = "CREATE OR REPLACE FUNCTION one() RETURNS int BEGIN ATOMIC SELECT 1; END"
        trigger = "CREATE TRIGGER one AFTER DELETE ON effects BEGIN SELECT 1; END"
        db.execute(sa.text(function if site.is_postgres else trigger))
        db.add(Effect(name="a"))

    site.on(work)
    async with site.test_bus() as test:
        await site.play(test)
    assert site.rows() == ["a"]


@pytest.mark.parametrize("driver", ["psycopg_async", "aiosqlite"])
async def test_a_plain_sessionmaker_may_make_asynchronous_sessions(site):
    database = Database(sessionmaker(site.engine, class_=AsyncSession), Base.metadata)

    def work(db, record):
        db.add(Effect(name=f"call {record.attempt}"))
        database.put(db, "out", "event")
        db.commit()
        if record.attempt == 1:
            fail()

    site.on(work, once=database)
    site.bus.include(database)
    async with site.test_bus() as test:
        await site.play(test)
        assert len(test.records("out")) == 1
    assert site.rows() == ["call 2"]


@pytest.mark.parametrize("driver", ["psycopg"])
async def test_listeners_of_the_programs_engine_see_a_handlers_statements(site):
    seen = []
    site.on(lambda db, _: db.add(Effect(name="a")))
    async with site.test_bus() as test:
        await site.play(test)
        sa.event.listen(site.engine, "before_cursor_execute", lambda *each: seen.append(each[2]))
        await test.publish("in", "y")
        await test.settle()
    assert any("INSERT INTO effects" in statement for statement in seen)


async def test_a_second_engine_is_refused(site):
    site.sessions.configure(binds={Effect: site.engine.execution_options(logging_token="other")})
    site.on(lambda db, _: db.add(Effect(name="a")))
    async with site.test_bus() as test:
        await site.play(test)
        assert "covers one connection" in test.dead_letters("dead")[0].errors[-1][1]
        assert site.rows() == site.marks() == []


@pytest.mark.parametrize("opens", [False, True])
async def test_a_second_session_gets_one_warning(site, caplog, opens):
    def work(db, _):
        if opens:
            with Session(db.get_bind().engine) as other:
                other.execute(sa.text("SELECT 1"))

    site.on(work)
    site.bus.include(site.database)
    async with site.test_bus() as test:
        await test.publish("in", "first")
        await site.play(test)
        await test.advance(100)
    assert caplog.text.count("opens a second session") == opens


async def test_a_call_that_returns_after_its_timeout_rolls_back(site):
    began, timed_out = threading.Event(), threading.Event()

    async def in_task(record: holdfast.Record, db: AsyncSession):
        db.add(Effect(name=f"call {record.attempt}"))
        await db.flush()
        if record.attempt == 1:
            began.set()
            with suppress(asyncio.CancelledError):
                await asyncio.Future()

    def in_thread(record: holdfast.Record, db: Session, context: holdfast.Context):
        db.add(Effect(name=f"call {record.attempt}"))
        db.flush()
        if record.attempt == 1:
            began.set()
            assert timed_out.wait(60)
            assert context.given_up

    async def has(condition, after=0):
        await test.advance(after)
        return condition()

    options = {"once": site.database, "timeout": 2}
    site.bus.subscriber("in", group="g", **options)(in_task if site.is_async else in_thread)
    async with site.test_bus(patience=0.05) as test:
        await test.publish("in", "x")
        await eventually(lambda: has(began.is_set))
        await test.advance(3)
        timed_out.set()
        await eventually(lambda: has(lambda: len(test.calls("g")) == 2, after=0.5))
        await eventually(lambda: has(site.rows))
    assert site.rows() == ["call 2"]


class Placed(BaseModel):
    type: Literal["placed"] = "placed"


class Paid(BaseModel):
    type: Literal["paid"] = "paid"


@pytest.mark.parametrize("driver", ["aiosqlite"])
async def test_handlers_of_several_types_share_a_group(site):
    @site.bus.subscriber("in", group="g", once=site.database)
    async def placed(event: Placed, db: AsyncSession, record: holdfast.Record):
        db.add(Effect(name=f"placed {record.attempt}"))
        if record.attempt == 1:
            await record.nack()

    @site.bus.subscriber("in", group="g", once=site.database)
    async def paid(event: Paid, db):
        db.add(Effect(name="paid"))

    async with site.test_bus() as test:
        await test.publish("in", Placed())
        await test.publish("in", Paid())
        await test.advance(70)
    assert site.rows() == ["paid", "placed 2"]
