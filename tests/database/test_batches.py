"""A batch with ``once=database`` commits with all its marks, or not at all."""

import asyncio
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy.util import await_only

import holdfast
from holdfast.client.handlers.calling.atomic_batch import AtomicBatch
from holdfast.client.handlers.scheduling.job import LOST, Call, Job
from holdfast.inbox import SqlAlchemyInbox
from holdfast.inbox.once import mark_call
from tests.database.site import Effect

on_postgres = pytest.mark.parametrize("driver", ["psycopg_async", "psycopg"])
in_task_and_thread = pytest.mark.parametrize("driver", ["psycopg_async", "pysqlite"])


def book(db, records, _context=None):
    """Store each record's value with its attempt, such as "a1"."""
    db.add_all(Effect(name=f"{record.value.decode()}{record.attempt}") for record in records)
    db.flush()


def names(records):
    return "".join(record.value.decode() for record in records)


async def publish(site, test, values="abcd", keys=None):
    test.create_topic("in", 1)
    await site.bus.publish_many("in", list(values), keys=list(keys or values))
    return test.records("in")


async def play(site):
    """Handle four records, and return the names of the dead letters."""
    async with site.test_bus() as test:
        await publish(site, test)
        await test.advance(20)
        return names(test.records("dead"))


async def test_the_handler_gets_only_new_records_and_their_marks_are_the_usual_ones(site):
    calls, inbox = [], SqlAlchemyInbox("g")
    site.on_batches(lambda db, records, _: (calls.append(names(records)), book(db, records)))
    async with site.test_bus() as test:
        records = await publish(site, test)
        with site.plain.begin() as connection:
            assert all(inbox.begin(connection, record) for record in records[::2])
        await test.advance(5)
        await site.bus.seek_group("g", to="earliest")
        await test.advance(5)
        with site.plain.begin() as connection:
            assert not any(inbox.begin(connection, record) for record in records)
        assert sum(each.records for each in await site.bus.lag("g")) == 0
    assert (calls, site.rows()) == (["bd"], ["b1", "d1"])


@in_task_and_thread
@pytest.mark.parametrize("trouble", ["raise", "nack", "park", "release"])
async def test_a_rollback_cancels_acks_and_rejections(site, trouble):
    calls = []

    def work(db, records, _):
        calls.append(names(records))
        book(db, records)
        if len(calls) == 1:
            records[0].ack()
            records[1].reject()
            records[2].ack()
            if trouble == "raise":
                raise ConnectionError
            getattr(records[2], trouble)(*[1] * (trouble != "release"))

    site.on_batches(work)
    assert await play(site) == ""
    assert calls[:2] == ["abcd", "ab"]
    assert site.rows() == ["a1", "b1", "c2" if trouble == "nack" else "c1", "d1"]


@in_task_and_thread
@pytest.mark.parametrize(("ordering", "repeats"), [("key", ["b"]), ("partition", ["bcd", "b", "d"])])
async def test_a_batch_rolls_back_and_runs_again_without_its_rejected_records(site, ordering, repeats):
    calls, bad = [], {b"a", b"c", b"d"}

    def work(db, records, _):
        calls.append(names(records))
        book(db, records)
        for record in records:
            record.reject() if record.value in bad else record.ack()

    site.on_batches(work, ordering=ordering)
    async with site.test_bus() as test:
        await publish(site, test)
        await test.advance(20)
        assert (sorted(names(test.records("dead"))), site.rows()) == (["a", "c", "d"], ["b1"])
        assert calls == ["abcd", *repeats]
        bad.clear()
        await site.bus.redrive_dead_letters("dead")
        await test.advance(20)
    assert site.rows() == ["a1", "b1", "c1", "d1"]


@in_task_and_thread
@pytest.mark.parametrize("write", ["none", "object", "statement"])
async def test_a_single_call_that_rejects_rolls_back_and_its_redrive_runs(site, write, caplog):
    calls = []

    def work(db, record):
        calls.append(record)
        db.execute(sa.select(Effect).with_for_update())
        if write == "object" or len(calls) > 1:
            db.add(Effect(name=f"call {len(calls)}"))
        elif write == "statement":
            db.execute(sa.text("/* debit */ insert into effects (name) values ('half')"))
        if len(calls) == 1:
            record.reject("no such account")

    site.on(work, group=(group := f"{site.engine.driver}-{write}"))
    async with site.test_bus() as test:
        await test.publish("in", "x")
        await test.advance(5)
        assert (len(test.records("dead")), site.rows(), site.marks()) == (1, [], [])
        await site.bus.redrive_dead_letters("dead")
        await test.advance(5)
    assert site.rows() == ["call 2"]
    assert (f"group {group}: the handler has rejected in[" in caplog.text) == (write != "none")


@pytest.mark.parametrize("driver", ["psycopg_async"])
async def test_a_refused_send_rolls_back_the_work_of_its_batch(site):
    def work(db, records, _):
        book(db, records)
        for record in records:
            site.bus.send("missing" if record.value == b"c" else "out", record.value)

    site.on_batches(work)
    async with site.test_bus() as test:
        test.create_topic("out", partitions=1)
        await publish(site, test)
        await test.advance(20)
        assert (names(test.records("dead")), names(test.records("out"))) == ("abcd", "abd")
    assert (site.rows(), site.marks()) == ([], [])


@on_postgres
async def test_a_refused_commit_charges_only_its_record(site):
    def work(db, records, _):
        book(db, records)
        for record in records:
            record.ack()

    with site.plain.begin() as connection:
        connection.exec_driver_sql("ALTER TABLE effects ADD UNIQUE (name) DEFERRABLE INITIALLY DEFERRED")
        connection.exec_driver_sql("INSERT INTO effects (name) VALUES ('c1')")
    site.on_batches(work)
    await play(site)
    assert site.rows() == ["a1", "b1", "c1", "c2", "d1"]


@in_task_and_thread
@pytest.mark.parametrize("way", ["rollback", "savepoint", "around"])
async def test_a_swallowed_error_loses_no_work_of_other_records(site, way, caplog):
    def work(db, records, _):
        for record in records:
            if record.value != b"c":
                book(db, [record])
            elif way == "rollback":
                db.rollback()
            elif way == "savepoint":
                with suppress(sa.exc.IntegrityError), db.begin_nested():
                    db.add(Effect(name=None))
            else:
                raise KeyError

    site.on_batches(work, around=lambda _: suppress(KeyError))
    assert await play(site) == ""
    assert site.rows() == ["a1", "b1", "d1"]
    assert ("begin_nested" in caplog.text) == (way == "rollback")


@in_task_and_thread
@pytest.mark.parametrize("rejects", [False, True], ids=["returns early", "rejects"])
async def test_a_lost_record_takes_no_other_record_with_it(site, rejects):
    def work(db, records, context):
        if len(records) == 4:
            context._work.batch[3].state = LOST
            if rejects:
                records[3].reject()
            elif context.lost:
                return
        book(db, records)

    site.on_batches(work)
    await play(site)
    assert site.rows() == ["a1", "b1", "c1"]


@pytest.mark.parametrize("driver", ["psycopg_async"])
async def test_a_batch_that_catches_its_timeout_commits_nothing(site):
    def work(db, records, _):
        book(db, records)
        records[0].ack()
        if len(records) == 4:
            with suppress(asyncio.CancelledError):
                await_only(site.bus.clock.sleep(60))
            db.add(Effect(name="late"))

    site.on_batches(work, timeout=5)
    await play(site)
    assert site.rows() == ["a1", "b1", "c1", "d1"]


@on_postgres
async def test_a_held_mark_delays_only_its_key(site):
    site.on_batches(book)
    async with site.test_bus() as test:
        with site.plain.connect() as frozen:
            records = await publish(site, test, "abcd", keys="xyzy")
            assert SqlAlchemyInbox("g").begin(frozen, records[1])
            await test.advance(3)
            assert site.rows() == ["a1", "c1"]
        await test.advance(20)
    assert site.rows("SELECT name FROM effects ORDER BY id") == ["a1", "c1", "b1", "d1"]


@in_task_and_thread
async def test_an_expired_mark_costs_the_other_records_no_attempt(site):
    site.on_batches(book)
    async with site.test_bus() as test:
        records, inbox = await publish(site, test), SqlAlchemyInbox("g", keep=0)
        with site.plain.begin() as connection:
            inbox.begin(connection, records[0])
            assert inbox.prune(connection, {("in", 0): 1}) == 1
        await test.advance(20)
        assert names(test.records("dead")) == "a"
    assert site.rows() == ["b1", "c1", "d1"]


@pytest.mark.parametrize("driver", ["psycopg"])
def test_batches_in_opposite_orders_do_not_deadlock(site):
    inbox, both_begin = SqlAlchemyInbox("g"), threading.Barrier(2)
    records = [holdfast.Record("in", number % 3, number, None, b"", 1, 1, ()) for number in range(100)]

    def mark(records):
        call = Call([Job(record, (), 100, 0, None, False) for record in records], 0)
        context = SimpleNamespace(_batch=AtomicBatch(call, list(records), records))
        with site.plain.begin() as connection:
            both_begin.wait(60)
            mark_call(context, lambda given: inbox._begin_all(connection, given))
        return records

    with ThreadPoolExecutor(2) as threads:
        kept = list(threads.map(mark, [records[:], records[::-1]]))
    assert kept in ([records, []], [[], records[::-1]])


@on_postgres
@pytest.mark.parametrize("ordering", ["key", "partition"])
@pytest.mark.parametrize("seed", [13])
async def test_each_record_commits_once_and_in_order_through_random_troubles(site, ordering, seed):
    rng = random.Random(seed)
    keys = [rng.choice("uvwxyz") for _ in range(40)]
    planned = {
        at: rng.choice(["raise", "nack", "park", "release", "reject"]) for at in rng.sample(range(40), 12)
    }
    left = dict(planned)

    def work(db, records, _):
        book(db, records)
        for record in records:
            trouble = planned.get(record.offset)
            if trouble == "raise" and record.attempt == 1:
                raise ConnectionError
            if trouble == "reject":
                record.reject()
            elif trouble != "raise" and left.pop(record.offset, None):
                getattr(record, trouble)(*[1] * (trouble != "release"))
            else:
                record.ack()

    site.on_batches(work, ordering=ordering, concurrency=2)
    async with site.test_bus() as test:
        await publish(site, test, [f"{at} " for at in range(40)], keys)
        await test.advance(55)
        dead = sorted(map(int, names(test.records("dead")).split()))
    rows = [tuple(map(int, row.split())) for row in site.rows("SELECT name FROM effects ORDER BY id")]
    queue_of = keys.__getitem__ if ordering == "key" else lambda _: 0
    kept = [at for at in range(40) if planned.get(at) != "reject"]
    assert sorted((at for at, _ in rows), key=queue_of) == sorted(kept, key=queue_of)
    assert {planned.get(at) for at, attempt in rows if attempt > 1} <= {"raise", "nack"}
    assert dead == sorted(at for at, trouble in planned.items() if trouble == "reject")
