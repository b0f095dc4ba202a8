"""Handlers as the manual shows them: with a clock, a pattern, and a context manager around each call."""

import threading
from contextlib import asynccontextmanager, contextmanager
from datetime import UTC, datetime, timedelta

import pytest

import holdfast
from holdfast import Retry, subscriber
from holdfast.errors import InvalidArgumentError, TopicExistsError, UnknownTopicError
from holdfast.testing import TestBus


def client():
    return holdfast.connect("127.0.0.1:1")  # A TestBus answers.


async def test_the_clients_clock_is_virtual_in_a_test_and_real_outside():
    bus, woke = client(), []

    @bus.subscriber("orders", group="g")
    async def wait(order: dict) -> None:
        await bus.clock.sleep(timedelta(hours=1))
        woke.append(bus.clock.now())

    async with TestBus(bus) as test:
        began = test.clock.now()
        await test.publish("orders", {})
        await test.advance(3_599)
        assert woke == []
        await test.advance(2)
        assert abs(woke[0] - began - timedelta(hours=1)) < timedelta(seconds=1)
    before = datetime.now(UTC)
    await bus.clock.sleep(0)
    assert before <= bus.clock.now() <= datetime.now(UTC)


async def test_topics_that_a_pattern_matches_are_created_on_first_use():
    bus = client()

    @bus.subscriber("orders.*", exclude="orders.test", group="g")
    async def audit(record: holdfast.Record) -> None: ...

    async with TestBus(bus) as test:
        await test.publish("orders.paid", {})
        await bus.publish("orders.sent", {})
        async with bus.transaction() as transaction:
            transaction.publish("orders.lost", {})
        for topic in ("invoices", "orders.test"):
            with pytest.raises(UnknownTopicError):
                await test.publish(topic, {})
        await test.settle()
        assert sorted(record.topic for record in test.calls("g")) == [
            "orders.lost",
            "orders.paid",
            "orders.sent",
        ]


async def test_create_topic_takes_if_not_exists():
    async with TestBus() as test:
        for _ in range(2):
            test.create_topic("t", if_not_exists=True, retention_ms=timedelta(days=1))
        with pytest.raises(TopicExistsError):
            test.create_topic("t", 5, if_not_exists=True)
        with pytest.raises(InvalidArgumentError, match="no setting lifetime"):
            test.create_topic("u", lifetime=1)


async def test_an_ignored_start_of_a_route_is_logged(caplog):
    bus = client()
    async with TestBus(bus):
        for topic in ("a", "b"):
            await bus.create_topic(topic)
        for warnings in (0, 1):
            await bus.set_route("r", "a", to="b", start="earliest")
            assert caplog.text.count("start='earliest' is ignored") == warnings


@pytest.mark.parametrize(("handler", "hook"), [("plain", "plain"), ("async", "plain"), ("async", "async")])
async def test_around_runs_in_the_handlers_thread_and_sees_its_error(handler, hook):
    events, threads = [], []

    @contextmanager
    def plain(context):
        threads.append(threading.get_ident())
        events.append(f"enter {context.attempt}")
        if context.attempt == 1:
            raise ConnectionError
        try:
            yield
        except KeyError:
            events.append("error")
            raise
        events.append("exit")

    @asynccontextmanager
    async def awaited(context):
        with plain(context):
            yield

    def work(record):
        events.append("call" if threading.get_ident() == threads[-1] else "call in another thread")
        if record.attempt == 2:
            raise KeyError

    async def work_async(record):
        work(record)

    decorate = subscriber(
        "t", group="g", retry=Retry(initial=1), around=plain if hook == "plain" else awaited
    )
    async with TestBus(patience=60) as test:
        test.include(decorate(work if handler == "plain" else work_async))
        await test.publish("t", "")
        await test.advance(60)
    assert events == ["enter 1", "enter 2", "call", "error", "enter 3", "call", "exit"]


def test_an_around_that_cannot_work_is_refused_where_it_is_written():
    async def undecorated(context):
        yield

    for around, text in (
        (undecorated, "context manager"),
        (asynccontextmanager(undecorated), "asynchronous"),
    ):
        with pytest.raises(InvalidArgumentError, match=text):
            subscriber("t", group="g", around=around)(lambda record: None)


def test_handlers_from_one_definition_do_not_replace_each_other():
    bus = client()
    for number in range(2):

        @bus.subscriber(f"a{number}", group="g")
        @bus.subscriber(f"b{number}", group="g")
        async def handle(record: holdfast.Record) -> None: ...

    assert len(bus._host.handlers) == 4


@pytest.mark.parametrize("ordering", ["partition", "none"])
async def test_a_named_replay_sends_each_handler_only_its_own_topics(ordering):
    bus, old, new, deploys = client(), [], [], []
    for topics, seen in ((["a", "b"], new), (["a"], old)):

        @subscriber(topics, group="g", ordering=ordering, on_replay="run")
        async def handle(record: holdfast.Record, seen=seen) -> None:
            seen.append(record.topic)

        deploys.append(handle)

    async with TestBus(bus) as test:
        test.include(*deploys)
        await test.settle()
        await bus.publish_many("b", [""] * 20, range(20))
        await test.settle()
        await bus.start_replay("again", "g", start="earliest")
        await test.advance(60)
    assert (old, new) == ([], ["b"] * 40)
