"""The marks of ``once=database``: redrives, replays, pruning, and the switch from and to a plain inbox."""

import math

import pytest
import sqlalchemy as sa

import holdfast
from holdfast.inbox import SqlAlchemyInbox
from holdfast.integrations.sqlalchemy import Database
from holdfast.outbox import SqlAlchemyOutbox
from tests.database.site import Effect


def book(db, record):
    db.add(Effect(name=record.value.decode()))


@pytest.mark.parametrize("has_function", [False, True])
async def test_a_redrive_runs_and_a_replay_is_skipped(site, has_function):
    broken, replayed = [True], []

    def work(db, record):
        book(db, record)
        if broken:
            raise holdfast.RejectRecord("no")

    def replay(record):
        replayed.append(record)

    site.on(work, on_replay=replay if has_function else "run")
    async with site.test_bus() as test:
        await test.publish("in", "x")
        await test.settle()
        broken.clear()
        await site.bus.redrive_dead_letters("dead")
        await test.settle()
        await site.bus.start_replay("again", "g", start="earliest")
        await test.advance(5)
        assert (await site.bus.replay_info("again")).state == "done"
        assert bool(replayed) == has_function
    assert site.rows() == ["x"]


@pytest.mark.parametrize("driver", ["aiosqlite"])
async def test_a_test_bus_counts_the_age_of_a_replayed_record_in_virtual_time(site):
    site.on(book, on_replay="run", start="latest")
    async with holdfast.testing.TestBus(site.bus, patience=60, start="2020-01-01T00:00:00Z") as test:
        test.create_topic("in")
        await test.publish("in", "x")
        await test.settle()
        with site.plain.begin() as connection:
            connection.exec_driver_sql("DELETE FROM holdfast_inbox")
            connection.exec_driver_sql("DELETE FROM effects")
        await site.bus.start_replay("again", "g", start="earliest")
        await test.advance(5)
    assert site.rows() == ["x"]


@pytest.mark.parametrize("keep", [0, "1h", math.inf])
async def test_the_worker_prunes_marks_that_are_older_than_keep(site, keep):
    site.on(book, once=site.database.inbox(keep=keep))
    async with site.test_bus() as test:
        await test.publish("in", "x")
        await test.advance(20)
        assert site.marks() == ["g"]
        await test.advance(100)
        assert site.marks() == ["g"] * bool(keep)
        await site.bus.seek_group("g", to="earliest")
        await test.settle()
        assert len(test.dead_letters("dead")) == (not keep)
    assert site.rows() == ["x"]


@pytest.mark.parametrize("name", ["g", "ledger"])
async def test_a_service_switches_from_its_plain_inbox_and_back(site, name):
    def old_worker(record):
        with site.plain.begin() as connection:
            return SqlAlchemyInbox(name).begin(connection, record)

    site.on(book, once=site.database if name == "g" else site.database.inbox(name, keep="7d"))
    async with site.test_bus() as test:
        for value in ("before", "after"):
            await test.publish("in", value, "key")
        before, after = test.records("in")
        assert old_worker(before)
        await test.settle()
        assert site.rows() == ["after"]
        assert not old_worker(after)


@pytest.mark.parametrize("driver", ["pysqlite"])
def test_the_switch_needs_no_migration(site):
    old, new = sa.MetaData(), sa.MetaData()
    SqlAlchemyOutbox(metadata=old)
    SqlAlchemyInbox("g", metadata=old)
    database = Database(site.sessions, new)

    def statements(metadata):
        return {str(sa.schema.CreateTable(each).compile(site.plain)) for each in metadata.tables.values()}

    assert statements(old) == statements(new)
    new.drop_all(site.plain)
    with site.plain.begin() as connection:
        database.create(connection)
    assert site.marks() == site.rows("SELECT id FROM holdfast_outbox") == []
