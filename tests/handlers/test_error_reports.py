"""An error tracker hears of the records that need a person, with the context of the right call."""

import asyncio
import logging
import threading
from contextlib import contextmanager
from contextvars import ContextVar

import pytest

import holdfast
from holdfast.testing import TestBus
from tests.support.waiting import eventually

REQUEST, USER = ContextVar("request", default=None), ContextVar("user", default=None)
ONE_ATTEMPT = {"retry": holdfast.Retry(attempts=1), "dead_letter": "dead"}


@pytest.fixture
def errors():
    """Collect the lines at ERROR, each with the variables that were current."""
    lines, tracker = [], logging.Handler(logging.ERROR)

    def emit(line):
        line.variables = REQUEST.get(), USER.get()
        lines.append(line)

    tracker.emit = emit
    logging.getLogger("holdfast").addHandler(tracker)
    yield lines
    logging.getLogger("holdfast").removeHandler(tracker)


@contextmanager
def with_request(context):
    token = REQUEST.set(context.record.offset)
    try:
        yield
    finally:
        REQUEST.reset(token)


async def start(test, handler, values, **options):
    test.create_topic("jobs", 1)
    test.subscriber("jobs", group="g", ordering="none", concurrency=4, **options)(handler)
    for value in values:
        await test.publish("jobs", value)


@pytest.mark.parametrize("around", [None, with_request])
@pytest.mark.parametrize("is_async", [False, True])
async def test_each_of_concurrent_failures_has_the_variables_of_its_own_call(errors, around, is_async):
    together = (asyncio if is_async else threading).Barrier(4)

    async def in_task(user: int):
        USER.set(user)
        await together.wait()
        raise ValueError

    def in_thread(user: int):
        USER.set(user)
        together.wait(20)
        raise ValueError

    async with TestBus(patience=30) as test:
        await start(test, in_task if is_async else in_thread, range(4), around=around, **ONE_ATTEMPT)
        await test.settle()
    assert {each.offset: each.variables for each in errors} == {n: (around and n, n) for n in range(4)}


async def test_a_thread_that_hangs_in_its_fifth_attempt_is_reported_with_its_variables(errors):
    hangs, gate = threading.Event(), threading.Event()

    def handle(user: int, record: holdfast.Record):
        if record.attempt < 5:
            raise holdfast.RetryLater(0.1)
        USER.set(user)
        hangs.set()
        gate.wait(20)

    async def has_begun():
        await test.advance(0.1)
        return hangs.is_set()

    async with TestBus(patience=0.05) as test:
        await start(test, handle, [7], around=with_request, timeout=20)
        await eventually(has_begun)
        await test.advance(20.5)
        gate.set()
    assert [(each.attempt, each.variables) for each in errors] == [(5, (0, 7))]


@pytest.mark.parametrize(
    ("error", "options", "reported"),
    [
        (ValueError(), {}, [5]),
        (ValueError(), {"retry": holdfast.Retry(attempts=7), "dead_letter": "dead"}, [7]),
        (holdfast.RetryLater(30), {}, []),
    ],
)
async def test_the_fifth_failure_is_an_error_only_with_unlimited_attempts(errors, error, options, reported):
    async def handle(job: int):
        raise error

    async with TestBus() as test:
        await start(test, handle, [1], **options)
        await test.advance("5m")
        assert len(test.attempts("g")) >= 7
    assert [(each.attempt, each.exc_info[1]) for each in errors] == [(each, error) for each in reported]


async def test_an_outage_floods_no_tracker_and_hides_no_other_fault(errors):
    async def handle(job: str, record: holdfast.Record):
        if record.attempt <= 5:
            raise KeyError if job == "corrupt" else ConnectionError

    async with TestBus() as test:
        await start(test, handle, ["good"] * 20)
        for pause, job in [("5m", "good"), ("5m", "corrupt"), ("1h", "good")]:
            await test.advance(pause)
            await test.publish("jobs", job)
        await test.advance("5m")
    assert [each.exc_info[0] for each in errors] == [ConnectionError] * 10 + [KeyError, ConnectionError]
