"""Tests that share a database do not skip each other's records."""

from contextlib import contextmanager

import pytest
import sqlalchemy as sa

import holdfast
from holdfast.inbox import SqlAlchemyInbox
from tests.database.site import Effect

EARLIER = "a mark that this TestBus has not written"


def add_effect(db, _):
    db.add(Effect(name="a"))


async def handle_one(test):
    await test.publish("in", "x", key="same")
    await test.settle()


async def test_a_test_bus_deletes_its_own_marks_and_no_others(site, caplog):
    site.on(add_effect)
    async with site.test_bus() as test:
        await handle_one(test)
        (record,) = test.calls("g")
        with site.plain.begin() as db:
            SqlAlchemyInbox("other").begin(db, record)
            SqlAlchemyInbox("g").begin(db, record._replace(append_time_us=record.append_time_us + 1))
    async with site.test_bus() as test:
        await handle_one(test)
        await site.bus.seek_group("g", to="earliest")
        await test.advance(20)
        assert len(test.calls("g")) == 2
    assert (site.rows(), sorted(site.marks())) == (["a", "a"], ["g", "other"])
    assert EARLIER not in caplog.text


@pytest.mark.parametrize("is_foreign", [False, True])
@pytest.mark.parametrize("driver", ["pysqlite"])
async def test_the_mark_of_a_redrives_original_is_deleted_only_if_the_bus_wrote_it(site, is_foreign):
    @contextmanager
    def reject_before_the_mark(context):
        if not context.record.redriven:
            raise holdfast.RejectRecord("no")
        yield

    site.on(add_effect, around=reject_before_the_mark)
    async with site.test_bus() as test:
        await handle_one(test)
        if is_foreign:
            with site.plain.begin() as db:
                SqlAlchemyInbox("g").begin(db, test.calls("g")[0])
        await site.bus.redrive_dead_letters("dead")
        await test.settle()
        assert len(site.marks()) == 2
    assert len(site.marks()) == is_foreign


@pytest.mark.parametrize("driver", ["psycopg", "aiosqlite"])
async def test_a_test_bus_leaves_no_trace_of_the_marks_that_it_has_pruned(site):
    site.on(add_effect, once=site.database.inbox(keep=0))
    for _ in range(2):
        async with site.test_bus() as test:
            await handle_one(test)
            await test.advance(700)
            assert site.marks() == []
    assert site.rows() == ["a", "a"]


@pytest.mark.parametrize("driver", ["psycopg"])
async def test_marks_that_cannot_be_deleted_are_named_in_both_tests(site, caplog):
    site.on(add_effect)
    with site.plain.connect() as own:
        async with site.test_bus() as test:
            await handle_one(test)
            own.execute(sa.text("LOCK holdfast_inbox"))
    assert "cannot delete its marks, so empty the table holdfast_inbox" in caplog.text
    async with site.test_bus() as test:
        await handle_one(test)
    assert EARLIER in caplog.text
    assert site.marks() == ["g"]


@pytest.mark.parametrize("driver", ["pysqlite"])
async def test_a_plain_inbox_says_why_it_skips_the_record_of_a_second_test(site, caplog):
    @site.bus.subscriber("in", group="g")
    def handle(record: holdfast.Record):
        with site.plain.begin() as db:
            SqlAlchemyInbox("g").begin(db, record)

    for warnings in range(2):
        async with site.test_bus() as test:
            await handle_one(test)
        assert caplog.text.count("Empty the table holdfast_inbox between tests") == warnings
