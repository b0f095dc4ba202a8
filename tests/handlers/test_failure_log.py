"""What the log says of calls that did not go well."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

from holdfast.client.consuming.record_states import Obstacle
from holdfast.client.handlers.definition.breaker import Breaker
from holdfast.client.handlers.definition.subscriber import Handler, subscriber
from holdfast.client.handlers.host import HandlerHost
from holdfast.client.handlers.runner import Runner
from holdfast.client.handlers.scheduling import core as core_module
from holdfast.client.handlers.starting import Starter
from holdfast.client.model.events import Lost
from holdfast.client.model.handler_errors import ParkRecord, RejectRecord, RetryLater
from holdfast.client.model.retry import Retry
from holdfast.client.model.types import Record
from holdfast.errors import OutcomeUnknownError, TransactionRefusedError, UnavailableError
from holdfast.testing.clock import VirtualClock
from tests.support.waiting import eventually

from .kit import FakeConnection, record

Run = Callable[..., Coroutine[Any, Any, Runner]]


@pytest.fixture
async def start() -> AsyncIterator[Run]:
    started: list[tuple[Runner, asyncio.Task[None]]] = []

    async def begin(handler: Handler[Any, Any], connection: FakeConnection, **given: Any) -> Runner:
        runner = Runner(handler, connection, **given)
        started.append((runner, asyncio.create_task(runner.run())))
        return runner

    yield begin
    for runner, task in started:
        runner.abort()
        async with asyncio.timeout(20):
            await asyncio.wait([task])


def decorate(function: Any, **given: Any) -> Handler[Any, Any]:
    return subscriber("orders", **{"group": "billing", "ordering": "none", "dead_letter": "dead", **given})(
        function
    )


def said(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Level and text of what was logged, without the handler's name."""
    return [
        f"{each.levelname} {each.getMessage().partition(': ')[2]}"
        for each in caplog.records
        if each.name.startswith("holdfast.client.handlers")
    ]


RETRY = Retry(attempts=3)

FATES: list[tuple[Exception, dict[str, Any], int, str]] = [
    (
        ValueError("x"),
        {},
        1,
        "WARNING orders[0]@5 failed, and is retried after the group's delay (attempt 1)",
    ),
    (
        ValueError("x"),
        {"retry": RETRY},
        2,
        "WARNING orders[0]@5 failed, and is retried after the group's delay (attempt 2 of 3)",
    ),
    (ValueError("x"), {"retry": RETRY}, 3, "ERROR orders[0]@5 failed, and goes to dead (attempt 3 of 3)"),
    (ValueError("x"), {"fatal": ValueError}, 1, "ERROR orders[0]@5 failed, and goes to dead"),
    (RejectRecord("no"), {}, 1, "ERROR orders[0]@5 goes to dead, as the handler asked: no"),
    (
        RetryLater(5, "busy"),
        {"retry": RETRY},
        3,
        "ERROR orders[0]@5 goes to dead (attempt 3 of 3), as the handler asked: busy",
    ),
    (
        RetryLater(5, "busy"),
        {},
        1,
        "INFO orders[0]@5 is retried in 5 s (attempt 1), as the handler asked: busy",
    ),
    (ParkRecord(60, "wait"), {}, 1, "INFO orders[0]@5 is parked for 60 s, as the handler asked: wait"),
    (
        ParkRecord(reason="wait"),
        {},
        1,
        "INFO orders[0]@5 is parked until `holdfast group restore billing -t orders -p 0 -o 5`, as the "
        "handler asked: wait",
    ),
]


@pytest.mark.parametrize(("error", "given", "attempt", "text"), FATES)
async def test_the_log_of_a_failure_names_the_outcome_of_its_record(
    error: Exception,
    given: dict[str, Any],
    attempt: int,
    text: str,
    start: Run,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)

    async def handle(record: Record) -> None:
        raise error

    connection = FakeConnection([record(5)._replace(attempt=attempt)])
    await start(decorate(handle, **given), connection)
    await connection.until(1)
    assert said(caplog) == [text]
    assert (caplog.records[0].exc_info is None) == text.startswith("INFO")


@pytest.mark.parametrize(
    ("given", "attempt", "level", "outcome"),
    [
        ({"retry": RETRY}, 2, "WARNING", "retry"),
        ({"retry": RETRY}, 3, "ERROR", "dead_letter"),
        ({"fatal": KeyError, "dead_letter": None}, 1, "ERROR", "parked"),
    ],
)
@pytest.mark.parametrize(("fair_by", "tenant"), [("customer", "acme"), ("key", "job-7")])
async def test_a_failure_has_the_fields_that_an_error_reporter_shows(
    given, attempt, level, outcome, fair_by, tenant, start, caplog
):
    error = KeyError("missing")

    async def handle(record: Record) -> None:
        raise error

    failing = record(5)._replace(attempt=attempt, key=b"job-7", headers=(("customer", b"acme"),))
    connection = FakeConnection([failing])
    await start(decorate(handle, fair_by=fair_by, **given), connection)
    await connection.until(1)
    (entry,) = [each for each in caplog.records if each.exc_info]
    assert (entry.levelname, entry.exc_info[1]) == (level, error)
    assert (entry.group, entry.place, entry.attempt) == ("billing", "orders[0]@5", attempt)
    assert (entry.tenant, entry.outcome) == (tenant, outcome)


async def test_a_thread_that_hangs_in_its_last_attempt_is_an_error(start, caplog):
    clock, begun, gate = VirtualClock(), threading.Event(), threading.Event()

    def handle(record: Record) -> None:
        begun.set()
        gate.wait(20)

    connection = FakeConnection([record(5)._replace(attempt=3)])
    await start(decorate(handle, timeout=1.0, retry=RETRY), connection, timers=clock)
    assert await asyncio.to_thread(begun.wait, 20)
    clock.move(1.0)
    await connection.until(1)
    gate.set()
    assert said(caplog)[1] == "ERROR orders[0]@5 was not done within 1 s, and goes to dead (attempt 3 of 3)"
    assert caplog.records[1].exc_info[0] is TimeoutError


async def test_a_payload_that_does_not_parse(start: Run, caplog: pytest.LogCaptureFixture) -> None:
    async def handle(order: dict[str, int]) -> None: ...

    connection = FakeConnection([record(5, value=b'{"id": "secret"}')])
    await start(decorate(handle), connection)
    await connection.until(1)
    assert said(caplog) == [
        "ERROR orders[0]@5 does not parse, and goes to dead: Expected `int`, got `str` - at `$[...]`"
    ]
    assert caplog.records[0].exc_info[1].__cause__ is None, "a parser's own error may quote the value"


async def test_a_timeout_is_logged(start: Run, caplog: pytest.LogCaptureFixture) -> None:
    async def handle(record: Record) -> None:
        await asyncio.sleep(20)

    connection = FakeConnection([record(5)])
    await start(decorate(handle, timeout=0.05), connection)
    await connection.until(1)
    assert said(caplog) == [
        "WARNING orders[0]@5 was not done within 0.05 s, and is retried after the group's delay (attempt 1)"
    ]


async def test_a_hanging_thread_is_logged_when_it_is_abandoned_and_when_it_ends(
    start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    gate = threading.Event()

    def handle(record: Record) -> None:
        gate.wait(20)

    connection = FakeConnection([record(5)])
    await start(decorate(handle, timeout=0.05), connection)
    await connection.until(1)
    gate.set()
    async with asyncio.timeout(20):
        await eventually(lambda: len(said(caplog)) >= 2, interval=0.001)
    assert said(caplog) == [
        "WARNING the call for orders[0]@5 is given up: a thread cannot be stopped; what it had is handed "
        "back, and its slot stays taken (1 of 1); nothing more is begun until one ends",
        "WARNING the call for orders[0]@5, which was abandoned, has ended: its slot is free again",
    ]


async def test_a_coroutine_that_ignores_its_cancellation(
    start: Run, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(core_module, "CANCEL_GRACE", 0.05)
    gate = asyncio.Event()

    async def handle(record: Record) -> None:
        while not gate.is_set():
            try:
                await gate.wait()
            except asyncio.CancelledError:
                continue

    connection = FakeConnection([record(5)])
    await start(decorate(handle, timeout=0.05, concurrency=2), connection)
    await connection.until(1)
    assert said(caplog) == [
        "WARNING the call for orders[0]@5 is given up: it does not end though it was cancelled; what it had "
        "is handed back, and its slot stays taken (1 of 2)"
    ]
    gate.set()


async def test_a_call_that_the_end_cancels(start: Run, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)

    async def handle(record: Record) -> None:
        await asyncio.sleep(20)

    connection = FakeConnection([record(5)])
    runner = await start(decorate(handle), connection)
    await eventually(lambda: runner.busy, interval=0)
    runner.stop(0.05)
    await connection.until(1)
    assert said(caplog) == [
        "INFO orders[0]@5 was not done within the grace, and is given back, with no attempt charged"
    ]


async def test_each_change_of_the_breakers_state_is_logged(
    start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    down = [True]

    async def handle(record: Record) -> None:
        if down[0]:
            raise ConnectionError("down")

    connection = FakeConnection([record(1)])
    breaker = Breaker(failures=1, rest=0.05)
    await start(decorate(handle, breaker=breaker), connection)
    await connection.until(1)
    async with asyncio.timeout(20):
        await eventually(lambda: "resume 1" in connection.flow, interval=0.001)
        connection.deliver(record(2))
        await connection.until(2)
        down[0] = False
        await eventually(lambda: connection.flow.count("resume 1") >= 2, interval=0.001)
        connection.deliver(record(3))
        await connection.until(3)
    texts = [text for text in said(caplog) if "breaker" in text]
    assert texts == [
        "WARNING the breaker opens: too many failures in a row; nothing is handled here for 0.05 s, then one "
        "record is tried",
        "WARNING the breaker half-opens: one record is tried",
        "WARNING the breaker opens: the record on trial failed, too; nothing is handled here for 0.1 s, then "
        "one record is tried",
        "WARNING the breaker half-opens: one record is tried",
        "WARNING the breaker closes: the record on trial was handled",
    ]


@pytest.mark.parametrize(
    ("error", "told", "text"),
    [
        (
            TransactionRefusedError("nothing was done: fenced"),
            "release",
            "INFO orders[0]@5 is settled, or another member's: nothing was committed: nothing was done: "
            "fenced",
        ),
        (
            OutcomeUnknownError("no answer within 50 s"),
            "release",
            "WARNING the transaction of orders[0]@5 failed; it is given back, with no attempt charged: no "
            "answer within 50 s",
        ),
    ],
)
async def test_a_failed_commit_is_logged_with_the_outcome_of_its_record(
    error: Exception, told: str, text: str, start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)

    @asynccontextmanager
    async def transaction(records: Sequence[Record]) -> AsyncIterator[None]:
        yield
        raise error

    async def handle(record: Record) -> None: ...

    connection = FakeConnection([record(5)])
    await start(decorate(handle, semantics="exactly_once"), connection, transaction=transaction)
    await connection.until(1)
    assert connection.outcomes == {5: told}
    assert said(caplog) == [text]


async def test_a_lost_record_is_logged(start: Run, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    begun, gate = asyncio.Event(), asyncio.Event()

    async def handle(record: Record) -> None:
        begun.set()
        await gate.wait()
        raise ValueError("x")

    connection = FakeConnection([record(5)])
    runner = await start(decorate(handle), connection)
    await begun.wait()
    runner.on_event(Lost("orders", 0, 5))
    gate.set()
    await eventually(lambda: said(caplog), interval=0)
    assert said(caplog) == [
        "INFO orders[0]@5 was taken away meanwhile: what became of it here does not count"
    ]


async def test_a_record_that_is_taken_away_just_before_its_call_is_not_begun(start: Run) -> None:
    begun = []

    async def handle(record: Record) -> None:
        begun.append(record.offset)

    connection = FakeConnection([record(5), record(6)])
    runner = await start(decorate(handle), connection)
    await eventually(lambda: runner.busy, interval=0)
    connection.obstacle = lambda record: Obstacle.LOST if record.offset == 5 else None
    runner.on_event(Lost("orders", 0, 5))
    await connection.until(1)
    assert begun == [6]


async def test_the_failure_of_a_batch_with_a_lost_record_is_logged(
    start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)

    async def handle(orders: list[dict[str, int]], records: list[Record]) -> None:
        runner.on_event(Lost("orders", 0, 0))
        raise UnavailableError("away")

    connection = FakeConnection([record(0), record(1, value=b"?"), record(2), record(3)])
    runner = await start(decorate(handle, batch=4), connection)
    await connection.until(3)
    does_not_parse, failed = said(caplog)
    assert "orders[0]@1 does not parse, and goes to dead" in does_not_parse
    assert failed == (
        "WARNING orders[0]@0 and 3 more failed, and is retried after the group's delay (attempt 1)"
    )
    assert connection.outcomes == {1: "reject", 2: "retry", 3: "retry"}


async def test_at_most_once_a_failure_is_a_loss(start: Run, caplog: pytest.LogCaptureFixture) -> None:
    async def handle(record: Record) -> None:
        raise ValueError("x")

    connection = FakeConnection([record(5)])
    await start(decorate(handle, semantics="at_most_once", dead_letter=None), connection)
    await connection.until(1)
    assert said(caplog) == [
        "ERROR orders[0]@5 failed",
        "WARNING orders[0]@5 is lost, as at_most_once has it: ValueError: x",
    ]


# -- what a search finds --------------------------------------------------------------------


class InSpans(logging.Handler):
    """Notes the span that is current at each line, as OpenTelemetry's logging instrumentation does."""

    def __init__(self) -> None:
        super().__init__()
        self.spans: list[int] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.spans.append(trace.get_current_span().get_span_context().span_id)


@pytest.fixture
def in_spans(monkeypatch: pytest.MonkeyPatch) -> Iterator[InSpans]:
    provider = TracerProvider()
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    logger, handler = logging.getLogger("holdfast.client.handlers"), InSpans()
    logger.addHandler(handler)
    yield handler
    logger.removeHandler(handler)


def fields(entry: logging.LogRecord) -> dict[str, object]:
    names = ("group", "topic", "partition", "offset", "attempt", "records")
    return {name: vars(entry)[name] for name in names if name in vars(entry)}


@pytest.mark.parametrize("semantics", ["at_least_once", "at_most_once"])
@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_a_failure_is_logged_with_its_record_and_within_its_span(
    kind: str, semantics: str, start: Run, caplog: pytest.LogCaptureFixture, in_spans: InSpans
) -> None:
    spans: list[int] = []

    def handle(record: Record) -> None:
        spans.append(trace.get_current_span().get_span_context().span_id)
        raise ValueError("x")

    async def handle_async(record: Record) -> None:
        handle(record)

    dead_letter = "dead" if semantics == "at_least_once" else None
    connection = FakeConnection([record(5)._replace(attempt=2)])
    handler = decorate(
        handle_async if kind == "async" else handle, semantics=semantics, dead_letter=dead_letter
    )
    await start(handler, connection)
    await connection.until(1)
    place = {"group": "billing", "topic": "orders", "partition": 0, "offset": 5, "attempt": 2}
    assert [fields(entry) for entry in caplog.records] == [place] * len(in_spans.spans)
    assert in_spans.spans == spans * (1 if semantics == "at_least_once" else 2)
    assert 0 not in spans


async def test_a_call_that_hangs_is_logged_within_its_span(
    start: Run, caplog: pytest.LogCaptureFixture, in_spans: InSpans
) -> None:
    clock = VirtualClock()
    begun, gate, spans = threading.Event(), threading.Event(), []

    def handle(record: Record) -> None:
        spans.append(trace.get_current_span().get_span_context().span_id)
        begun.set()
        gate.wait(20)

    connection = FakeConnection([record(5)])
    await start(decorate(handle, timeout=1.0), connection, timers=clock)
    # The span is opened in the thread, so the time must not be over before the thread runs.
    assert await asyncio.to_thread(begun.wait, 20)
    clock.move(1.0)
    await connection.until(1)
    gate.set()
    assert in_spans.spans == spans
    assert [fields(entry)["offset"] for entry in caplog.records] == [5]


async def test_a_failed_batch_names_each_of_its_records(
    start: Run, caplog: pytest.LogCaptureFixture, in_spans: InSpans
) -> None:
    async def handle(orders: list[dict[str, int]], records: list[Record]) -> None:
        raise UnavailableError("away")

    connection = FakeConnection([record(0), record(1, value=b"?"), record(2)])
    await start(decorate(handle, batch=3), connection)
    await connection.until(3)
    unfit, failed = [fields(entry) for entry in caplog.records]
    assert (unfit["offset"], unfit.get("records")) == (1, None)
    assert (failed["offset"], failed["records"]) == (0, ["orders[0]@0", "orders[0]@2"])
    assert len(set(in_spans.spans)) == 1
    assert 0 not in in_spans.spans


async def test_errors_cannot_write_lines_of_their_own(start: Run, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)

    async def handle(record: Record) -> None:
        raise RejectRecord("no\n\x1b[2Jorders[0]@6 failed")

    connection = FakeConnection([record(5)])
    await start(decorate(handle), connection)
    await connection.until(1)
    assert said(caplog) == [
        "ERROR orders[0]@5 goes to dead, as the handler asked: no \\x1b[2Jorders[0]@6 failed"
    ]


class Busy:
    """A runner with calls under way."""

    def __init__(self, busy: int) -> None:
        self.busy = busy
        self.asked: list[object] = []

    def stop(self, grace: float) -> None:
        self.asked.append(grace)

    def abort(self) -> None:
        self.asked.append("abort")


@pytest.mark.parametrize(
    ("stop", "hint"), [(HandlerHost.stop, ""), (HandlerHost.interrupt, "; a second signal cancels it")]
)
def test_a_second_signal_is_mentioned_only_after_a_first(
    stop: Callable[[HandlerHost, float], None], hint: str, caplog: pytest.LogCaptureFixture
) -> None:
    nobody: Any = None
    host = HandlerHost(Starter(nobody, nobody, nobody, nobody))
    runner: Any = Busy(3)
    host._runners = [runner]
    with caplog.at_level("INFO"):
        stop(host, 30.0)
    assert caplog.messages == [f"stopping when what runs has ended (calls: 3, at most 30 s){hint}"]
    assert caplog.records[0].levelname == ("WARNING" if hint else "INFO")


@pytest.mark.parametrize("busy", [0, 3])
def test_ctrl_c_once_and_twice(busy: int, caplog: pytest.LogCaptureFixture) -> None:
    nobody: Any = None
    host = HandlerHost(Starter(nobody, nobody, nobody, nobody))
    runner: Any = Busy(busy)
    host._runners = [runner]
    caplog.set_level("INFO")
    host.stop(30.0)
    host.interrupt(20.0)
    host.stop(30.0)  # by each of several calls, say
    assert runner.asked == [30.0, 20.0, 30.0], "nobody is in a hurry yet"
    host.interrupt(30.0)
    assert runner.asked[3:] == ["abort"]
    once = "stopping when what runs has ended (calls: 3, at most 30 s)"
    twice = "stopping at once; calls cancelled and given back: 3"
    assert [each.getMessage() for each in caplog.records] == ([once, twice] if busy else [])
