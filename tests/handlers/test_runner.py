"""The runner on a connection made by hand: tasks, threads, timeouts, shutdown."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any

import msgspec
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from holdfast.client.handlers import runner as runner_module
from holdfast.client.handlers.definition.breaker import Breaker
from holdfast.client.handlers.definition.context import Context
from holdfast.client.handlers.definition.subscriber import Handler, subscriber
from holdfast.client.handlers.host import HandlerHost, member_ids
from holdfast.client.handlers.runner import Runner
from holdfast.client.handlers.scheduling import core as core_module
from holdfast.client.handlers.starting import Starter
from holdfast.client.model.events import Lost, Revoking
from holdfast.client.model.handler_errors import ParkRecord, RejectRecord, RetryLater
from holdfast.client.model.types import Record
from holdfast.errors import (
    AlreadySettledError,
    FailedPreconditionError,
    InvalidArgumentError,
    TransactionRefusedError,
    UnavailableError,
    UnknownTopicError,
)
from holdfast.testing.clock import VirtualClock
from tests.support.waiting import eventually

from .kit import FakeConnection, record, turns

Run = Callable[..., Coroutine[Any, Any, Runner]]


def in_tasks(runner):
    return [call for call in runner._core.calls if call.task]


class Order(msgspec.Struct):
    id: int


@pytest.fixture
async def start() -> AsyncIterator[Run]:
    """Starts runners; they have to end by themselves when they are told to."""
    started: list[tuple[Runner, asyncio.Task[None]]] = []

    async def begin(handler: Handler[Any, Any], connection: FakeConnection, **given: Any) -> Runner:
        connection.by_transaction = handler.options.semantics == "exactly_once"
        runner = Runner(handler, connection, **given)
        started.append((runner, asyncio.create_task(runner.run())))
        return runner

    yield begin
    for runner, task in started:
        runner.abort()
        async with asyncio.timeout(20):
            await asyncio.wait([task])


def decorate(function: Any, **given: Any) -> Handler[Any, Any]:
    """A handler, in a group where nothing waits for anything else."""
    return subscriber("orders", **{"group": "billing", "ordering": "none", "dead_letter": "dead", **given})(
        function
    )


async def finish(runner: Runner, grace: float = 20.0) -> None:
    runner.stop(grace)
    async with asyncio.timeout(20):
        await runner._over.wait()


# -- what a handler does, and what is told -----------------------------------------------


def behave(order: Order) -> None:
    match order.id:
        case 1:
            raise RejectRecord("no")
        case 2:
            raise ParkRecord(60, "by hand")
        case 3:
            raise RetryLater(2.5)
        case 4:
            raise ValueError("bad")
        case 5:
            raise KeyError("k")
        case 6:
            raise UnavailableError("away")


TOLD = {
    0: ("ack", ""),
    1: ("reject", "no"),
    2: ("park", "by hand"),
    3: ("retry", "to be tried later"),
    4: ("retry", "ValueError: bad"),
    5: ("reject", "KeyError: 'k'"),
    6: ("retry", "UnavailableError: away"),
    7: ("reject", "payload: Expected `int`, got `str` - at `$.id`"),
    8: ("reject", "payload: JSON is malformed: invalid character (byte 0)"),
}


@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_the_result_of_a_handler_settles_its_record(kind: str, start: Run) -> None:
    async def behave_async(order: Order) -> None:
        await asyncio.sleep(0)
        behave(order)

    handler = decorate(
        behave_async if kind == "async" else behave, payload=Order, fatal=KeyError, concurrency=4
    )
    values = [b'{"id": %d}' % n for n in range(7)] + [b'{"id": "x"}', b"?"]
    connection = FakeConnection([record(n, value=value) for n, value in enumerate(values)])
    await start(handler, connection)
    told = await connection.until(len(TOLD))
    assert {offset: (what, error) for offset, what, error in told} == TOLD
    assert sorted(connection.delays, key=str) == [2.5, 60, None, None]


async def test_a_handler_receives_payload_record_and_context(start: Run) -> None:
    seen: list[Any] = []

    async def handle(order: Order, it: Record, ctx: Context) -> None:
        seen.append((order, it, ctx.record, ctx.group, ctx.attempt, ctx.given_up, ctx.lost))
        ctx.extend(30.0)

    connection = FakeConnection([record(5, value=b'{"id": 9}')])
    await start(decorate(handle, payload=Order), connection)
    await connection.until(1)
    first = record(5, value=b'{"id": 9}')
    assert seen == [(Order(9), first, first, "billing", 1, False, False)]
    async with asyncio.timeout(20):
        await eventually(lambda: connection.extended, interval=0)
    assert connection.extended == [(5, 30.0)]


async def test_a_thread_may_extend_its_record(start: Run) -> None:
    def handle(record: Record, ctx: Context) -> None:
        with pytest.raises(InvalidArgumentError):
            ctx.extend(1e9)
        ctx.extend(9.0)

    connection = FakeConnection([record(5)])
    await start(decorate(handle), connection)
    await connection.until(1)
    assert connection.extended == [(5, 9.0)]


async def test_a_settlement_from_a_thread_is_sent_on_the_event_loop(start: Run) -> None:
    threads: list[threading.Thread] = []

    class Watched(FakeConnection):
        def park(self, *given: Any) -> Awaitable[None]:
            threads.append(threading.current_thread())
            return super().park(*given)

    def handle(record: Record) -> None:
        record.park(60.0)

    connection = Watched([record(5)])
    await start(decorate(handle), connection)
    await connection.until(1)
    assert connection.told[0] == (5, "park", "")
    assert threads == [threading.current_thread()]


@pytest.mark.parametrize("end", ["returns", "waits", "fails", "times out", "survives its cancellation"])
async def test_each_call_starts_from_the_same_context(end: str, start: Run) -> None:
    tenant: ContextVar[object] = ContextVar("tenant")
    tenant.set("nobody")
    seen = []

    async def handle(record: Record) -> None:
        before = tenant.get()
        tenant.set(record.offset)
        try:
            if end == "fails":
                raise ValueError
            if end != "returns":
                await asyncio.sleep(0 if end == "waits" else 60)
        except asyncio.CancelledError:
            if end == "times out":
                raise
        finally:
            seen.append((before, tenant.get()))
            tenant.set("set at the end")

    connection = FakeConnection([record(0), record(1)])
    await start(decorate(handle, timeout=0.01), connection)
    await connection.until(2)
    assert seen == [("nobody", 0), ("nobody", 1)]


async def test_threads_inherit_the_context_variables_of_the_runners_caller(start: Run) -> None:
    who: ContextVar[str] = ContextVar("who", default="nobody")
    seen: list[str] = []

    def handle(record: Record) -> None:
        seen.append(who.get())
        who.set("the call before")

    who.set("me")
    connection = FakeConnection([record(1), record(2)])
    await start(decorate(handle), connection)
    await connection.until(2)
    assert seen == ["me", "me"]


async def test_a_plain_function_that_returns_a_coroutine_fails_with_a_clear_error(
    start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    async def later() -> None: ...

    connection = FakeConnection([record(1)])
    await start(decorate(lambda record: later()), connection)
    ((offset, what, error),) = await connection.until(1)
    assert (offset, what) == (1, "retry")
    assert "returned an awaitable" in error


async def test_work_that_a_handler_returns_is_waited_for(start: Run) -> None:
    done: list[int] = []

    async def save(record: Record) -> None:
        await asyncio.sleep(0)
        done.append(record.offset)

    async def handle(record: Record) -> Any:
        return save(record)  # where is the await?

    connection = FakeConnection([record(1)])
    await start(decorate(handle), connection)
    assert await connection.until(1) == [(1, "ack", "")]
    assert done == [1]


@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_a_handler_that_returns_a_generator_has_done_nothing(kind: str, start: Run) -> None:
    def steps(record: Record) -> Iterator[int]:
        yield record.offset

    def plain(record: Record) -> Any:
        return steps(record)

    async def handle(record: Record) -> Any:
        return steps(record)

    connection = FakeConnection([record(1)])
    await start(decorate(handle if kind == "async" else plain), connection)
    ((_, what, error),) = await connection.until(1)
    assert what == "retry"
    assert "returned a generator" in error


async def test_a_failure_is_logged_with_its_records_position(
    start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    async def handle(record: Record) -> None:
        raise ValueError("bad")

    connection = FakeConnection([record(7)])
    await start(decorate(handle), connection)
    await connection.until(1)
    (entry,) = [e for e in caplog.records if e.levelno == logging.WARNING]
    assert "orders[0]@7 failed" in entry.message
    assert entry.exc_info


@pytest.mark.parametrize("links", [False, True])
@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_a_span_for_each_call(
    kind: str, links: bool, start: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    inside: list[int] = []

    def handle(payload: bytes, record: Record) -> None:
        inside.append(trace.get_current_span().get_span_context().span_id)
        if record.offset == 2:
            raise ValueError("s3cret")

    async def handle_async(payload: bytes, record: Record) -> None:
        handle(payload, record)

    parent = (("traceparent", b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),)
    connection = FakeConnection([record(1, headers=parent), record(2)])
    await start(decorate(handle_async if kind == "async" else handle), connection, links=links)
    await connection.until(2)
    first, second = exporter.get_finished_spans()
    assert [first.context.span_id, second.context.span_id] == inside
    assert first.name == "process orders"
    assert first.kind is trace.SpanKind.CONSUMER
    publish = [each.context for each in first.links] if links else [first.parent]
    assert [f"{each.span_id:x}" for each in publish if each is not None] == ["b7ad6b7169203331"]
    assert (first.context.trace_id == publish[0].trace_id) is not links
    assert first.attributes is not None
    assert first.attributes["messaging.consumer.group.name"] == "billing"
    assert first.attributes["messaging.holdfast.offset"] == 1
    assert first.status.is_ok
    assert not second.links
    assert not second.status.is_ok
    assert "s3cret" not in second.to_json()
    assert trace.get_current_span() is trace.INVALID_SPAN


# -- at once, and in order ------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_as_many_at_once_as_asked_for(kind: str, start: Run) -> None:
    at_once, most = 0, 0
    lock, together = threading.Lock(), threading.Barrier(3)

    def enter(by: int) -> None:
        nonlocal at_once, most
        with lock:
            at_once += by
            most = max(most, at_once)

    def in_thread(record: Record) -> None:
        enter(1)
        together.wait(20)
        enter(-1)

    waiting: list[asyncio.Future[None]] = []

    async def in_task(record: Record) -> None:
        enter(1)
        waiting.append(asyncio.get_running_loop().create_future())
        if len(waiting) % 3 == 0:
            for future in waiting[-3:]:
                future.set_result(None)
        await waiting[-1]
        enter(-1)

    connection = FakeConnection([record(n) for n in range(30)])
    await start(decorate(in_task if kind == "async" else in_thread, concurrency=3), connection)
    await connection.until(30)
    assert most == 3
    assert set(connection.outcomes.values()) == {"ack"}


async def test_partitions_in_order(start: Run) -> None:
    seen: list[tuple[int, int]] = []

    async def handle(record: Record) -> None:
        await asyncio.sleep(0)
        seen.append((record.partition, record.offset))

    connection = FakeConnection([record(n, partition=n % 3) for n in range(60)])
    await start(decorate(handle, ordering="partition", concurrency=8), connection)
    await connection.until(60)
    for partition in range(3):
        assert [offset for p, offset in seen if p == partition] == list(range(partition, 60, 3))


async def test_the_runner_takes_no_more_records_than_its_prefetch(start: Run) -> None:
    gate = asyncio.Event()

    async def handle(record: Record) -> None:
        await gate.wait()

    connection = FakeConnection([record(n) for n in range(20)])
    await start(decorate(handle, concurrency=2, prefetch=5), connection)
    async with asyncio.timeout(20):
        await eventually(lambda: len(connection.coming) <= 15, interval=0)
    for _ in range(10):
        await asyncio.sleep(0)
    assert len(connection.coming) == 15
    gate.set()
    await connection.until(20)
    assert max(connection.asked) == 5


async def test_a_busy_handler_yields_to_the_event_loop(start: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner_module, "_TURN", 0.0)
    turns = 0

    def turn() -> None:
        nonlocal turns
        turns += 1
        asyncio.get_running_loop().call_soon(turn)

    async def handle(record: Record) -> None:
        pass  # never waits for anything

    connection = FakeConnection([record(n) for n in range(50)])
    await start(decorate(handle, ordering="partition"), connection)
    turn()
    await connection.until(50)
    assert turns > 40


# -- calls that do not end ----------------------------------------------------------------------


async def test_a_task_that_times_out_is_cancelled(start: Run) -> None:
    ended: list[str] = []

    async def handle(record: Record) -> None:
        if record.offset == 1:
            try:
                await asyncio.Event().wait()
            finally:
                ended.append("cleaned up")

    connection = FakeConnection([record(1), record(2)])
    runner = await start(decorate(handle, timeout=0.05), connection)
    assert await connection.until(2) == [(1, "retry", "timeout: not done within 0.05 s"), (2, "ack", "")]
    assert ended == ["cleaned up"]
    connection.deliver(record(3))
    assert (await connection.until(3))[2] == (3, "ack", ""), "the worker goes on"
    await finish(runner)


async def test_a_call_that_returns_despite_its_cancellation_is_acknowledged(start: Run) -> None:
    async def handle(record: Record) -> None:
        if record.offset == 1:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                return

    connection = FakeConnection([record(1), record(2)])
    await start(decorate(handle, timeout=0.05), connection)
    assert await connection.until(2) == [(1, "ack", ""), (2, "ack", "")]


async def test_a_task_that_ignores_its_cancellation_is_abandoned_and_keeps_its_slot(
    start: Run, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(core_module, "CANCEL_GRACE", 0.0)
    gate = asyncio.Event()

    async def handle(record: Record) -> None:
        while record.offset == 1 and not gate.is_set():
            try:
                await gate.wait()
            except asyncio.CancelledError:
                continue

    connection = FakeConnection([record(1)])
    runner = await start(decorate(handle, timeout=0.05, concurrency=2), connection)
    assert await connection.until(1) == [(1, "retry", "timeout: not done within 0.05 s")]
    assert "its slot stays taken (1 of 2)" in caplog.text
    connection.deliver(record(2))
    assert (await connection.until(2))[1:] == [(2, "ack", "")]
    gate.set()
    await finish(runner)


async def test_a_thread_that_times_out_keeps_its_slot(start: Run) -> None:
    clock = VirtualClock()
    begun, gate, given_up = threading.Event(), threading.Event(), threading.Event()

    def handle(record: Record, ctx: Context) -> None:
        if record.offset == 1:
            begun.set()
            assert gate.wait(20)
            if ctx.given_up:
                given_up.set()

    connection = FakeConnection([record(1), record(2), record(3)])
    runner = await start(decorate(handle, timeout=0.5, concurrency=1), connection, timers=clock)
    assert await asyncio.to_thread(begun.wait, 20)
    clock.move(0.5)
    told = await connection.until(3)
    assert told[0] == (1, "retry", "timeout: not done within 0.5 s")
    assert {what for _, what, _ in told[1:]} == {"release"}, "no thread is left for them"
    assert connection.flow == ["pause"]
    gate.set()
    async with asyncio.timeout(20):
        await eventually(lambda: connection.flow == ["pause", "resume"], interval=0)
    assert given_up.is_set()
    connection.deliver(record(3))
    assert (await connection.until(4))[3] == (3, "ack", ""), "what the first one said late is dropped"
    await finish(runner)


async def test_a_call_cancelled_from_outside_fails_and_the_runner_continues(start: Run) -> None:
    tasks: list[asyncio.Task[Any]] = []

    async def handle(record: Record) -> None:
        task = asyncio.current_task()
        assert task is not None
        if record.offset < 3:
            asyncio.get_running_loop().call_soon(task.cancel)
            await asyncio.Event().wait()
        tasks.append(task)

    async def inner(record: Record) -> None:
        work = asyncio.create_task(asyncio.Event().wait())
        work.cancel()
        await work

    connection = FakeConnection([record(1), record(2), record(3)])
    await start(decorate(handle), connection)
    assert await connection.until(3) == [(1, "retry", "cancelled"), (2, "retry", "cancelled"), (3, "ack", "")]
    other = FakeConnection([record(1)])
    await start(decorate(inner), other)
    assert await other.until(1) == [(1, "retry", "cancelled")]


# -- breaker ---------------------------------------------------------------------------------------


async def test_a_breaker_pauses_the_link_and_tries_again(start: Run) -> None:
    healthy = False

    async def handle(record: Record) -> None:
        if not healthy:
            raise ConnectionError("database is down")

    connection = FakeConnection([record(n) for n in range(5)])
    await start(decorate(handle, breaker=Breaker(failures=2, rest=0.05)), connection)
    told = await connection.until(4)
    assert [what for _, what, _ in told[:2]] == ["retry", "retry"]
    assert {what for _, what, _ in told[2:]} == {"release"}
    async with asyncio.timeout(20):
        await eventually(lambda: connection.flow == ["pause", "resume 1"])
    healthy = True
    connection.deliver(record(9))
    assert (await connection.until(len(connection.told) + 1))[-1] == (9, "ack", "")
    assert connection.flow == ["pause", "resume 1", "resume"]


# -- shutdown ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_shutdown_drains_and_releases(kind: str, start: Run) -> None:
    begun, gate = threading.Event(), threading.Event()

    def in_thread(record: Record) -> None:
        begun.set()
        assert gate.wait(20)

    async def in_task(record: Record) -> None:
        begun.set()
        while not gate.is_set():
            await asyncio.sleep(0.001)

    connection = FakeConnection([record(1), record(2)])
    runner = await start(decorate(in_task if kind == "async" else in_thread), connection)
    async with asyncio.timeout(20):
        await eventually(begun.is_set, interval=0.001)
    runner.stop(20.0)
    assert connection.outcomes == {2: "release"}
    assert connection.flow == ["pause"]
    connection.deliver(record(3))
    await connection.until(2)
    assert connection.outcomes == {2: "release", 3: "release"}
    assert not connection.closed
    gate.set()
    await finish(runner)
    assert connection.outcomes == {1: "ack", 2: "release", 3: "release"}


async def test_past_the_grace_calls_are_cancelled_and_released(start: Run) -> None:
    async def handle(record: Record) -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            raise RuntimeError("what a driver makes of it") from None

    connection = FakeConnection([record(1), record(2)])
    runner = await start(decorate(handle, concurrency=2), connection)
    await eventually(lambda: len(in_tasks(runner)) >= 2, interval=0)
    await finish(runner, 0.05)
    assert connection.outcomes == {1: "release", 2: "release"}


async def test_a_handler_may_stop_its_runner(start: Run) -> None:
    holder: list[Runner] = []

    async def handle(record: Record) -> None:
        holder[0].stop(0.0)  # cancels this very call, which goes on to its end

    connection = FakeConnection([record(1), record(2)])
    holder.append(await start(decorate(handle), connection))
    async with asyncio.timeout(20):
        await holder[0]._over.wait()
    assert connection.outcomes == {1: "ack", 2: "release"}


async def test_a_cancelled_runner_gives_everything_back() -> None:
    async def handle(record: Record) -> None:
        await asyncio.Event().wait()

    connection = FakeConnection([record(1), record(2), record(3)])
    runner = Runner(decorate(handle, concurrency=2), connection)
    task = asyncio.create_task(runner.run())
    await eventually(lambda: len(in_tasks(runner)) >= 2, interval=0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert set(connection.outcomes.values()) == {"release"}
    assert len(connection.outcomes) >= 2
    assert connection.closed, "a member that nobody runs keeps its partitions from others"
    assert len(asyncio.all_tasks()) == 1, "no task is left"


async def test_brokers_that_are_away_do_not_hold_up_an_end_at_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    class Deaf(FakeConnection):
        async def close(self) -> None:
            leaving.set()
            await asyncio.Event().wait()

    monkeypatch.setattr(runner_module, "_LAST_WAIT", 0.01)
    leaving = asyncio.Event()
    runner = Runner(decorate(lambda record: None), Deaf())
    task = asyncio.create_task(runner.run())
    runner.stop()
    await leaving.wait()
    runner.abort()
    runner.abort()  # somebody is in a hurry
    async with asyncio.timeout(20):
        await task
    assert "did not answer at shutdown" in caplog.text


def test_calls_cancelled_by_the_programs_exit_are_released() -> None:
    """asyncio.run cancels all tasks at once, in no order: the calls in them did not fail."""
    connections: list[FakeConnection] = []

    async def handle(record: Record) -> None:
        await asyncio.Event().wait()

    async def main() -> None:
        connections.append(FakeConnection([record(1), record(2)]))
        runner = Runner(decorate(handle, concurrency=2), connections[0])
        running = asyncio.create_task(runner.run())
        while len(in_tasks(runner)) < 2:
            await asyncio.sleep(0)
        assert not running.done()

    asyncio.run(main())
    assert connections[0].outcomes == {1: "release", 2: "release"}


async def test_abort_releases_the_record_of_a_running_thread(start: Run) -> None:
    gate = threading.Event()

    def handle(record: Record) -> None:
        gate.wait(20)

    connection = FakeConnection([record(1)])
    runner = await start(decorate(handle), connection)
    await eventually(lambda: runner.busy, interval=0)
    runner.abort()
    assert connection.outcomes == {1: "release"}
    gate.set()


async def test_a_hung_thread_does_not_delay_an_abort(start: Run) -> None:
    gate = threading.Event()
    connection = FakeConnection([record(1)])
    runner = Runner(decorate(lambda record: gate.wait(60)), connection)
    task = asyncio.create_task(runner.run())
    await eventually(lambda: runner.busy, interval=0)
    runner.abort()
    async with asyncio.timeout(10):
        await task
    assert [t for t in threading.enumerate() if t.name.startswith("holdfast-billing") and t.daemon]
    gate.set()


# -- failures --------------------------------------------------------------------------------------------


async def test_a_link_that_fails_ends_the_run() -> None:
    cancelled = asyncio.Event()

    async def handle(record: Record) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    connection = FakeConnection([record(1)])
    runner = Runner(decorate(handle), connection)
    task = asyncio.create_task(runner.run())
    await eventually(lambda: in_tasks(runner), interval=0)
    connection.fail(UnknownTopicError("no topic orders"))
    with pytest.raises(UnknownTopicError):
        await task
    assert cancelled.is_set()


async def test_a_link_that_is_closed_ends_the_run() -> None:
    connection = FakeConnection()
    task = asyncio.create_task(Runner(decorate(lambda record: None), connection).run())
    await asyncio.sleep(0)
    await connection.close()
    async with asyncio.timeout(20):
        await task


@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_system_exit_in_a_handler_ends_the_run_and_releases_queued_records(kind: str) -> None:
    def leave(record: Record) -> None:
        raise SystemExit(3)

    async def leave_async(record: Record) -> None:
        leave(record)

    connection = FakeConnection([record(1), record(2)])
    handler = decorate(leave_async if kind == "async" else leave)
    with pytest.raises(SystemExit):
        await Runner(handler, connection).run()
    assert connection.outcomes == {1: "retry", 2: "release"}


async def test_an_internal_error_ends_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = FakeConnection([record(1)])
    runner = Runner(decorate(lambda record: None), connection)
    monkeypatch.setattr(type(runner._core), "deliver", lambda *_, **__: 1 / 0)
    with pytest.raises(Exception, match="the runner stopped unexpectedly: ZeroDivisionError"):
        await runner.run()


async def test_a_stop_during_startup_ends_the_run() -> None:
    nobody: Any = None

    async def topic(name: str) -> Any:
        host.stop(30.0)
        with pytest.raises(FailedPreconditionError, match="run already"):
            await host.run(grace=30.0, signals=False)

    host = HandlerHost(Starter(topic, nobody, nobody, nobody))
    host.handlers.append(decorate(lambda record: None))
    await host.run(grace=30.0, signals=False)


async def test_a_program_may_be_stopped_by_the_thread_of_a_handler() -> None:
    nobody: Any = None
    connection = FakeConnection([record(1), record(2)])

    async def topic(name: str) -> Any:
        return None

    def last(record: Record) -> None:
        host.stop(30.0)

    asyncio.get_running_loop().set_debug(True)  # then it refuses what other threads may not ask of it
    host = HandlerHost(Starter(topic, nobody, lambda *_, **options: connection, nobody))
    host.handlers.append(decorate(last))
    await host.run(grace=30.0, signals=False)
    assert connection.outcomes[1] == "ack"


# -- exactly once -----------------------------------------------------------------------------------------


class Ledger:
    """Transactions that write down how they ended."""

    def __init__(self, refuse: Exception | None = None) -> None:
        self.ended: list[str] = []
        self.refuse = refuse

    @asynccontextmanager
    async def open(self, records: Sequence[Record]) -> AsyncIterator[str]:
        name = ",".join(str(record.offset) for record in records)
        try:
            yield f"tx of {name}"
        except BaseException:
            self.ended.append(f"{name} dropped")
            raise
        if self.refuse is not None:
            raise self.refuse
        self.ended.append(f"{name} committed")


async def test_each_record_gets_its_own_transaction(start: Run) -> None:
    seen: list[Any] = []

    async def pay(order: Order, tx: Any = None) -> None:
        seen.append((order.id, tx))
        if order.id == 2:
            raise ValueError("bad")

    pay.__annotations__.pop("tx")
    ledger = Ledger()
    connection = FakeConnection(
        [
            record(1, value=b'{"id": 1}'),
            record(2, value=b'{"id": 2}'),
            record(3, value=b"x"),
            record(4, value=b'{"id": 4}'),
            record(5, value=b'{"id": 5}'),
        ]
    )
    handler = decorate(pay, payload=Order, semantics="exactly_once")
    runner = await start(handler, connection, transaction=ledger.open)
    await connection.until(2)
    async with asyncio.timeout(20):
        await eventually(lambda: len(ledger.ended) >= 4, interval=0)
    await finish(runner)
    assert ledger.ended == ["1 committed", "2 dropped", "4 committed", "5 committed"]
    assert connection.outcomes == {2: "retry", 3: "reject"}, "a commit settles by itself"
    assert seen == [(1, "tx of 1"), (2, "tx of 2"), (4, "tx of 4"), (5, "tx of 5")]


@pytest.mark.parametrize(
    "refusal", [AlreadySettledError("settled"), TransactionRefusedError("nothing was done")]
)
async def test_a_commit_refused_for_a_reassigned_record_releases_it(refusal: Exception, start: Run) -> None:
    async def pay(record: Record) -> None: ...

    connection = FakeConnection([record(1)])
    ledger = Ledger(refusal)
    await start(decorate(pay, semantics="exactly_once"), connection, transaction=ledger.open)
    assert await connection.until(1) == [(1, "release", "")]


async def test_the_timeout_ends_before_the_commit(start: Run) -> None:
    clock, ledger = VirtualClock(), Ledger()

    @asynccontextmanager
    async def slowly(records: Sequence[Record]) -> AsyncIterator[str]:
        async with ledger.open(records) as transaction:
            yield transaction
            await clock.sleep(10)

    async def pay(record: Record) -> None:
        await clock.sleep(record.offset)

    connection = FakeConnection([record(1), record(3)])
    handler = decorate(pay, semantics="exactly_once", timeout=2, concurrency=2)
    await start(handler, connection, transaction=slowly, timers=clock)
    for tenths in range(0, 150, 5):
        clock.move(tenths / 10)
        await turns()
    assert (ledger.ended, connection.outcomes) == (["3 dropped", "1 committed"], {3: "retry"})


async def test_an_already_settled_error_from_the_handler_itself_is_a_failure(start: Run) -> None:
    async def pay(record: Record) -> None:
        raise AlreadySettledError("of something else")

    connection = FakeConnection([record(1)])
    await start(decorate(pay, semantics="exactly_once"), connection, transaction=Ledger().open)
    assert (await connection.until(1))[0][1] == "retry"


async def test_exactly_once_needs_transactions() -> None:
    async def pay(record: Record) -> None: ...

    with pytest.raises(InvalidArgumentError):
        Runner(decorate(pay, semantics="exactly_once"), FakeConnection())


# -- what the connection tells -------------------------------------------------------------------------


async def test_lost_records_are_dropped_and_revoked_records_released(start: Run) -> None:
    gate = asyncio.Event()

    async def handle(record: Record) -> None:
        await gate.wait()

    connection = FakeConnection([record(1), record(2), record(3), record(4, partition=1)])
    runner = await start(decorate(handle, prefetch=10), connection)
    await eventually(lambda: in_tasks(runner), interval=0)
    runner.on_event(Lost("orders", 0, 1))
    runner.on_event(Lost("orders", 0, 2))
    runner.on_event(Revoking((("orders", 0),), 0.0))
    assert connection.outcomes == {3: "release"}
    gate.set()
    await connection.until(2)
    await finish(runner)
    assert connection.outcomes == {3: "release", 4: "ack"}


# -- batches -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_a_handler_of_batches_is_given_lists(kind: str, start: Run) -> None:
    seen: list[Any] = []

    def take(orders: list[Order], records: list[Record], ctx: Context) -> None:
        seen.append(([order.id for order in orders], [record.offset for record in records]))
        assert ctx.record is records[0]
        assert (ctx.attempt, ctx.lost) == (1, False)
        if len(records) > 1:
            ctx.extend(300)

    async def take_async(orders: list[Order], records: list[Record], ctx: Context) -> None:
        take(orders, records, ctx)

    connection = FakeConnection([record(n, value=b'{"id": %d}' % n) for n in range(5)])
    await start(decorate(take_async if kind == "async" else take, batch=3), connection)
    await connection.until(5)
    assert seen == [([0, 1, 2], [0, 1, 2]), ([3, 4], [3, 4])]
    assert connection.outcomes == dict.fromkeys(range(5), "ack")
    await asyncio.sleep(0)
    assert {offset for offset, seconds in connection.extended} == set(range(5))


async def test_a_batch_of_one_record_is_still_a_list(start: Run) -> None:
    seen: list[Any] = []

    async def take(values: list[bytes]) -> None:
        seen.append(values)

    connection = FakeConnection([record(1, value=b"a")])
    await start(decorate(take, batch=3), connection)
    await connection.until(1)
    assert seen == [[b"a"]]


@pytest.mark.parametrize("kind", ["async", "thread"])
@pytest.mark.parametrize("ordering", ["none", "partition"])
async def test_a_payload_of_a_batch_that_does_not_parse_is_rejected_alone(
    kind: str, ordering: str, start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    seen: list[list[int]] = []

    def take(orders: list[Order]) -> None:
        seen.append([order.id for order in orders])

    async def take_async(orders: list[Order]) -> None:
        take(orders)

    values = [b'{"id": 0}', b"?", b'{"id": 2}', b"!"]
    connection = FakeConnection([record(n, value=value) for n, value in enumerate(values)])
    handler = decorate(take_async if kind == "async" else take, batch=4, ordering=ordering)
    await start(handler, connection)
    told = {offset: (what, error) for offset, what, error in await connection.until(4)}
    unfit = ("reject", "payload: JSON is malformed: invalid character (byte 0)")
    if ordering == "none":
        assert seen == [[0, 2]]
        assert told == {0: ("ack", ""), 1: unfit, 2: ("ack", ""), 3: unfit}
    else:
        assert seen == [[0]], "nothing is handled before what stands before it"
        assert told == {0: ("ack", ""), 1: unfit, 2: ("release", ""), 3: ("release", "")}
    assert "orders[0]@1 does not parse, and goes to dead: JSON is malformed" in caplog.text


async def test_a_batch_of_which_nothing_parses_is_not_called(start: Run) -> None:
    async def take(orders: list[Order], tx: Any = None) -> None:
        raise AssertionError("called")

    take.__annotations__.pop("tx")
    ledger = Ledger()
    connection = FakeConnection([record(n, value=b"?") for n in range(2)])
    await start(decorate(take, batch=4, semantics="exactly_once"), connection, transaction=ledger.open)
    await connection.until(2)
    assert connection.outcomes == {0: "reject", 1: "reject"}
    assert ledger.ended == []


async def test_the_split_of_a_failed_batch_is_logged(start: Run, caplog: pytest.LogCaptureFixture) -> None:
    async def take(orders: list[Order]) -> None:
        if any(order.id == 3 for order in orders):
            raise ValueError("bad")

    connection = FakeConnection([record(n, value=b'{"id": %d}' % n) for n in range(4)])
    await start(decorate(take, batch=4), connection)
    await connection.until(4)
    assert connection.outcomes == {0: "ack", 1: "ack", 2: "ack", 3: "retry"}
    said = [r.getMessage().partition("take: ")[2] for r in caplog.records]
    assert said == [
        "a batch of 4 records, orders[0]@0 and 3 more, failed, and is retried in halves until the failing "
        "record is found: ValueError: bad",
        "a batch of 2 records, orders[0]@2 and 1 more, failed, and is retried in halves until the failing "
        "record is found: ValueError: bad",
        "orders[0]@3 failed, and is retried after the group's delay (attempt 1)",
    ]
    assert [r.exc_info is not None for r in caplog.records] == [False, False, True]


async def test_a_batch_is_one_transaction(start: Run) -> None:
    seen: list[Any] = []

    async def pay(orders: list[Order], tx: Any = None) -> None:
        seen.append(([order.id for order in orders], tx))
        if any(order.id == 2 for order in orders):
            raise ValueError("bad")

    pay.__annotations__.pop("tx")
    ledger = Ledger()
    connection = FakeConnection(
        [
            record(1, value=b'{"id": 1}'),
            record(2, value=b'{"id": 2}'),
            record(3, value=b"x"),
            record(4, value=b'{"id": 4}'),
        ]
    )
    handler = decorate(pay, batch=4, semantics="exactly_once")
    runner = await start(handler, connection, transaction=ledger.open)
    await connection.until(2)
    async with asyncio.timeout(20):
        await eventually(lambda: len(ledger.ended) >= 5, interval=0)
    await finish(runner)
    assert ledger.ended == ["1,2,4 dropped", "1,2 dropped", "1 committed", "2 dropped", "4 committed"]
    assert connection.outcomes == {2: "retry", 3: "reject"}, "a commit settles by itself"
    assert seen == [
        ([1, 2, 4], "tx of 1,2,4"),
        ([1, 2], "tx of 1,2"),
        ([1], "tx of 1"),
        ([2], "tx of 2"),
        ([4], "tx of 4"),
    ]


async def test_a_batch_waits_no_longer_than_max_wait(start: Run) -> None:
    seen: list[int] = []

    async def take(records: list[Record]) -> None:
        seen.append(len(records))

    connection = FakeConnection([record(1)])
    clock = VirtualClock()
    await start(decorate(take, batch=10, max_wait=0.05), connection, timers=clock)
    await turns()
    clock.move(0.01)
    connection.deliver(record(2), record(3))
    await turns()
    clock.move(0.049)
    await turns()
    assert seen == []
    clock.move(0.05)
    await connection.until(3)
    assert seen == [3]


@pytest.mark.parametrize("ends", ["timeout", "grace"])
async def test_a_long_max_wait_does_not_delay_a_calls_cancellation(ends: str, start: Run) -> None:
    clock = VirtualClock()
    cancelled: list[bool] = []

    async def handle(records: list[Record]) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.append(True)

    async def move(seconds: float) -> None:
        clock.move(clock.time() + seconds)
        await turns()

    connection = FakeConnection([record(0)])
    timeout = 1.0 if ends == "timeout" else None
    runner = await start(decorate(handle, batch=2, max_wait=60, timeout=timeout), connection, timers=clock)
    await move(0.1)  # it waits for company
    connection.deliver(record(1))
    await move(0.1)
    if ends == "grace":
        runner.stop(1.0)
    await move(0.8)
    assert not cancelled
    await move(0.3)
    assert cancelled


async def test_a_refused_commit_by_the_handler_releases_its_batch(start: Run) -> None:
    class Own:
        open = True

        async def __aenter__(self) -> Own:
            return self

        async def __aexit__(self, *error: object) -> None:
            pass

        async def commit(self) -> None:
            self.open = False
            raise TransactionRefusedError("nothing was done")

    async def pay(records: list[Record], tx: Any = None) -> None:
        await tx.commit()

    pay.__annotations__.pop("tx")
    connection = FakeConnection([record(1), record(2)])
    handler = decorate(pay, batch=2, semantics="exactly_once")
    await start(handler, connection, transaction=lambda records: Own())
    await connection.until(2)
    assert connection.outcomes == {1: "release", 2: "release"}


def test_handlers_of_one_group_get_distinct_member_ids() -> None:
    assert list(member_ids("pod-3", ["billing", "ledger", "billing"])) == ["pod-3", "pod-3", "pod-3.2"]
    assert list(member_ids(None, ["billing", "billing"])) == [None, None]
