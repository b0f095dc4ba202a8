"""A TestBus runs handlers while the program waits for them, and is cheap while nothing happens."""

import asyncio
import threading
from contextlib import aclosing, closing

import pytest
from sqlalchemy import MetaData, create_engine, event
from sqlalchemy.orm import sessionmaker

from holdfast import Record, connect, connect_sync
from holdfast.integrations.sqlalchemy import Database
from holdfast.testing import TestBus


def echoing():
    bus = connect()

    @bus.subscriber("tasks", group="workers")
    async def work(record: Record) -> None:
        if record.value == b"fail":
            pytest.fail("the handler's own verdict")
        if record.value == b"slow":
            await bus.clock.sleep(30)
        await bus.publish("results", record.value)

    return bus


@pytest.mark.parametrize("source", ["results", ["results"]])
@pytest.mark.parametrize("method", ["replay", "replay_batches"])
async def test_handlers_run_while_a_following_replay_waits(method, source):
    bus = echoing()
    async with TestBus(bus) as test, asyncio.timeout(20):
        await bus.create_topic("results")
        async with aclosing(getattr(bus, method)(source, follow=True)) as results:
            for count in (1, 2):
                await bus.publish("tasks", b"quick")
                await anext(results)
                assert len(test.records("results")) == count
        assert test.clock.time() < 1


def test_plain_handlers_run_on_the_tests_thread_while_it_waits():
    bus, threads = connect_sync(lazy=True), []

    @bus.subscriber("tasks", group="workers")
    def work(record: Record) -> None:
        threads.append(threading.current_thread())
        bus.publish("results", record.value)

    with TestBus(bus) as test:
        bus.create_topic("results")
        with closing(bus.replay("results", follow=True)) as results:
            for value in (b"a", b"b"):
                bus.publish("tasks", value)
                assert results.next(timeout=20).value == value
        test.settle()
    assert threads == [threading.current_thread()] * 2


async def test_neither_a_table_nor_a_replay_that_nobody_awaits_runs_handlers():
    bus = echoing()
    async with TestBus(bus) as test:
        await bus.create_topic("results")
        await bus.publish("results", b"old", key="k")
        async with bus.table("results"), aclosing(bus.replay("results", follow=True)) as results:
            await anext(results)
            await test.settle()
            await bus.publish("tasks", b"quick")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(asyncio.Event().wait(), 0.05)
            assert test.calls("workers") == []


async def test_the_wait_and_the_next_settle_raise_a_handlers_verdict():
    bus = echoing()
    async with TestBus(bus) as test, asyncio.timeout(20):
        await bus.create_topic("results")
        await bus.publish("tasks", b"fail")
        for waiting in (anext(bus.replay("results", follow=True)), test.settle()):
            with pytest.raises(pytest.fail.Exception, match="own verdict"):
                await waiting


async def test_virtual_time_passes_only_for_a_wait_that_allows_it():
    bus = echoing()
    async with TestBus(bus) as test, asyncio.timeout(20):
        await bus.create_topic("results")
        await bus.publish("tasks", b"slow")
        result = asyncio.ensure_future(anext(bus.replay("results", follow=True)))
        await test.advance(10)
        assert not (await asyncio.wait([result], timeout=0.05))[0]
        assert test.clock.time() == pytest.approx(10, abs=0.1)
        async with bus.clock.waiting(3600):
            await result
        assert test.clock.time() == pytest.approx(30, abs=0.1)


async def test_idle_virtual_time_costs_no_queries(tmp_path):
    bus, engine, statements = connect(), create_engine(f"sqlite:///{tmp_path}/shop"), []
    database = Database(sessionmaker(engine), metadata := MetaData())
    metadata.create_all(engine)
    bus.include(database)
    event.listen(engine, "before_cursor_execute", lambda *given: statements.append(given[2]))

    @bus.subscriber("orders", group="billing", once=database)
    def bill(record: Record, session) -> None: ...

    async with TestBus(bus, patience=30) as test:
        for _ in range(2):
            await test.publish("orders", b"x")
            await test.advance("1h")
            assert any("DELETE" in each and "inbox" in each for each in statements)
            statements.clear()
            await test.advance("7d")
            assert len(statements) < 20
    engine.dispose()
