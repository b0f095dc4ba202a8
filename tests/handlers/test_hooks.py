"""Partitions that come and go: what hooks are told, and what waits for them."""

from __future__ import annotations

import asyncio
import gc
import threading
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

import pytest

from holdfast.client.handlers.definition import hooks as hooks_module
from holdfast.client.handlers.definition.shared_member import combine
from holdfast.client.handlers.definition.subscriber import Handler, subscriber
from holdfast.client.handlers.execution.side_calls import SideCalls
from holdfast.client.handlers.runner import Runner
from holdfast.client.handlers.scheduling.core import RunnerCore
from holdfast.client.handlers.scheduling.job import Assign, Leave, Revoke
from holdfast.client.model.events import Assigned, Revoking
from holdfast.client.model.types import Record
from holdfast.errors import InvalidArgumentError
from holdfast.testing.clock import VirtualClock
from tests.support.waiting import eventually

from .kit import FakeConnection, begun, options, outcomes, record, turns

P0, P1 = ("orders", 0), ("orders", 1)


async def nothing(partitions: list[tuple[str, int]]) -> None: ...


def core(**given: Any) -> RunnerCore:
    hooks = {"on_assigned": nothing, "on_revoked": nothing}
    return RunnerCore(options(**{**hooks, **given}), threaded=False)


def offsets(decisions: list[Any]) -> list[int]:
    return [job.record.offset for job in begun(decisions)]


# -- the core -----------------------------------------------------------------------------


def test_no_record_of_a_partition_begins_before_on_assigned_has_run() -> None:
    runner = core(concurrency=4)
    assert runner.assigned({P0: 5, P1: 5}) == [Assign((P0, P1))]
    assert runner.deliver([record(0), record(0, partition=1), record(1)], 0.0) == []
    assert (runner.waiting, len(runner.calls)) == (3, 0)
    assert offsets(runner.opened([P0], 0.0)) == [0]
    assert offsets(runner.opened([P1], 0.0)) == [0]


def test_a_partition_is_revoked_after_its_running_call_ends() -> None:
    runner = core()
    runner.assigned({P0: 5})
    runner.opened([P0], 0.0)
    (job,) = begun(runner.deliver([record(0), record(1)], 0.0))
    out = runner.revoke(*P0, 10.0, 30.0)
    assert outcomes(out) == [(1, "release")]
    assert runner.watched
    out = runner.ended(job, None, 12.0)
    assert out[-1] == Revoke(P0, 40.0)
    assert not runner.watched


def test_an_idle_partition_is_revoked_at_once() -> None:
    runner = core()
    runner.assigned({P0: 5})
    runner.opened([P0], 0.0)
    assert runner.revoke(*P0, 10.0, 30.0) == [Revoke(P0, 40.0)]
    assert runner.revoke(*P0, 11.0, 30.0) == [], "once"


def test_a_partition_is_revoked_at_its_deadline_although_a_call_runs() -> None:
    runner = core()
    runner.assigned({P0: 5})
    runner.opened([P0], 0.0)
    runner.deliver([record(0)], 0.0)
    runner.revoke(*P0, 10.0, 30.0)
    assert runner.tick(39.0) == []
    assert runner.tick(40.0) == [Revoke(P0, 40.0)]


def test_at_most_once_handles_queued_records_before_a_partition_is_revoked() -> None:
    runner = core(semantics="at_most_once", dead_letter=None)
    runner.assigned({P0: 5})
    runner.opened([P0], 0.0)
    (first,) = begun(runner.deliver([record(0), record(1)], 0.0))
    assert runner.revoke(*P0, 0.0, 30.0) == []
    (second,) = begun(runner.ended(first, None, 1.0))
    assert runner.ended(second, None, 2.0)[-1] == Revoke(P0, 30.0)


def test_a_partition_that_had_another_owner_meanwhile_is_revoked_and_assigned_again() -> None:
    runner = core()
    runner.assigned({P0: 5, P1: 5})
    runner.opened([P0, P1], 0.0)
    assert runner.assigned({P0: 5, P1: 9}) == [Revoke(P1, None), Assign((P1,))]
    assert runner.assigned({P0: 5}) == [Revoke(P1, None)]
    assert runner.assigned({P0: 5}) == []


def test_a_partition_that_stays_after_a_revocation_is_assigned_with_its_next_record() -> None:
    runner = core()
    runner.assigned({P0: 5})
    runner.opened([P0], 0.0)
    runner.revoke(*P0, 0.0, 30.0)
    assert runner.assigned({P0: 5, P1: 6}) == [Assign((P1,))], "it may only not have gone yet"
    assert runner.deliver([record(0)], 1.0) == [Assign((P0,))]
    assert offsets(runner.opened([P0], 2.0)) == [0]


def test_a_partition_that_stays_during_on_revoked_is_not_revoked_at_the_old_deadline() -> None:
    runner = core()
    runner.assigned({P0: 5})
    runner.opened([P0], 0.0)
    assert runner.revoke(*P0, 0.0, 30.0) == [Revoke(P0, 30.0)]
    assert runner.deliver([record(0)], 1.0) == [Assign((P0,))]
    assert not runner.parted(P0)
    out = runner.opened([P0], 2.0)
    (job,) = begun(out)
    out += runner.ended(job, None, 3.0) + runner.tick(31.0)
    assert not [each for each in out if isinstance(each, Revoke)]


def test_a_record_that_arrives_during_a_revocation_waits_for_the_next_on_assigned() -> None:
    runner = core(batch=3, max_wait=1.0)
    runner.assigned({P0: 5})
    runner.opened([P0], 0.0)
    (job,) = begun(runner.deliver([record(0), record(1), record(2)], 0.0))
    runner.revoke(*P0, 0.0, 30.0)
    runner.deliver([record(3)], 1.0)
    assert runner.ended(job, None, 1.5)[-2:] == [Revoke(P0, 30.0), Assign((P0,))]
    assert begun(runner.tick(5.0)) == []
    assert len(begun(runner.opened([P0], 6.0) + runner.tick(8.0))) == 1


@pytest.mark.parametrize("has_moved", [True, False])
def test_only_a_new_assignment_takes_a_partition_whose_at_most_once_records_wait(has_moved: bool) -> None:
    runner = core(semantics="at_most_once", dead_letter=None)
    runner.assigned({P0: 5})
    runner.opened([P0], 0.0)
    (call,) = begun(runner.deliver([record(0), record(1)], 0.0))
    runner.revoke(*P0, 0.0, 30.0)
    assert runner.tick(30.0) == []
    if has_moved:
        assert runner.assigned({})[0] == Revoke(P0, None)
    out = runner.ended(call, None, 31.0)
    assert offsets(out) == ([] if has_moved else [1])
    for call in begun(out):
        out += runner.ended(call, None, 32.0)
    assert not [each for each in out if isinstance(each, Assign | Revoke)]


def test_a_partition_that_is_assigned_twice_waits_for_the_second_on_assigned() -> None:
    runner = core()
    runner.assigned({P0: 5})
    runner.assigned({P0: 9})
    runner.deliver([record(0)], 0.0)
    assert runner.opened([P0], 1.0) == []
    assert offsets(runner.opened([P0], 2.0)) == [0]


def test_records_that_wait_for_on_assigned_are_released_on_revocation_or_shutdown() -> None:
    runner = core()
    runner.assigned({P0: 5, P1: 5})
    runner.deliver([record(0), record(7, partition=1)], 0.0)
    assert outcomes(runner.revoke(*P0, 0.0, 30.0)) == [(0, "release")]
    runner.lost("orders", 1, 7)
    runner.deliver([record(8, partition=1)], 0.0)
    out = runner.stop(1.0, 30.0)
    assert outcomes(out) == [(8, "release")]
    assert out[-1] == Leave()


def test_a_runner_without_hooks_schedules_no_hook_calls() -> None:
    runner = core(on_assigned=None, on_revoked=None)
    assert runner.assigned({P0: 5}) == []
    assert runner.revoke(*P0, 0.0, 30.0) == []


# -- the runner ---------------------------------------------------------------------------

Run = Callable[..., Coroutine[Any, Any, tuple[Runner, "asyncio.Task[None]"]]]


@pytest.fixture
async def start() -> AsyncIterator[Run]:
    started: list[tuple[Runner, asyncio.Task[None]]] = []

    async def begin(handler: Handler[Any, Any], connection: FakeConnection, **given: Any) -> Any:
        runner = Runner(handler, connection, **given)
        started.append((runner, asyncio.create_task(runner.run())))
        return started[-1]

    yield begin
    for runner, task in started:
        runner.abort()
        async with asyncio.timeout(20):
            await asyncio.wait([task])


def decorate(function: Any, **given: Any) -> Handler[Any, Any]:
    return subscriber("orders", group="billing", dead_letter="dead", **given)(function)


@pytest.mark.parametrize("kind", ["async", "thread", "partial"])
async def test_hooks_are_called_around_the_records(kind: str, start: Run) -> None:
    said: list[Any] = []

    def came(partitions: list[tuple[str, int]]) -> None:
        said.append(("came", partitions, threading.current_thread() is threading.main_thread()))

    async def came_async(partitions: list[tuple[str, int]]) -> None:
        came(partitions)

    def went(partitions: list[tuple[str, int]]) -> None:
        said.append(("went", partitions))

    async def handle(record: Record) -> None:
        said.append(record.offset)

    hook: Any = {"async": came_async, "thread": came, "partial": partial(came_async)}[kind]
    connection = FakeConnection()
    runner, task = await start(decorate(handle, on_assigned=hook, on_revoked=went), connection)
    runner.on_event(Assigned(0, {}, {P0: 1, P1: 1}))
    connection.deliver(record(0), record(1))
    await connection.until(2)
    runner.on_event(Revoking((P1,), 30.0))
    async with asyncio.timeout(20):
        await eventually(lambda: connection.gone, interval=0.001)
    assert connection.gone == [P1]
    runner.stop()
    async with asyncio.timeout(20):
        await task
    assert said == [("came", [P0, P1], kind != "thread"), 0, 1, ("went", [P1]), ("went", [P0])]
    assert connection.closed


async def test_an_on_assigned_that_fails_is_called_again_and_its_records_wait(
    start: Run, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(hooks_module, "_PAUSE", 0.01)
    calls: list[int] = []

    async def came(partitions: list[tuple[str, int]]) -> None:
        calls.append(len(calls))
        if len(calls) < 3:
            raise OSError("no ledger")
        assert connection.told == []

    async def handle(record: Record) -> None: ...

    connection = FakeConnection([record(0)])
    runner, _ = await start(decorate(handle, on_assigned=came), connection)
    runner.on_event(Assigned(0, {}, {P0: 1}))
    await connection.until(1)
    assert calls == [0, 1, 2]
    text = [r.getMessage().partition("handle: ")[2] for r in caplog.records]
    assert text == [
        "on_assigned failed for orders[0]: it is called again in 0.01 s, and their records wait",
        "on_assigned failed for orders[0]: it is called again in 0.02 s, and their records wait",
    ]


async def test_an_on_assigned_that_takes_too_long_is_cancelled_and_called_again(start: Run) -> None:
    clock = VirtualClock()
    ended: list[str] = []

    async def came(partitions: list[tuple[str, int]]) -> None:
        if ended:
            return
        try:
            await asyncio.Event().wait()
        finally:
            ended.append("cancelled")

    async def handle(record: Record) -> None: ...

    connection = FakeConnection([record(0)])
    runner, _ = await start(decorate(handle, on_assigned=came, timeout=5), connection, timers=clock)
    runner.on_event(Assigned(0, {}, {P0: 1}))
    await turns()
    clock.move(4.9)
    await turns()
    assert ended == []
    clock.move(5.1)
    await turns()
    assert (ended, connection.told) == (["cancelled"], [])
    clock.move(6.2)
    await connection.until(1)


async def test_a_slow_on_assigned_is_logged(start: Run, caplog: pytest.LogCaptureFixture) -> None:
    clock = VirtualClock()
    gate = asyncio.Event()

    async def came(partitions: list[tuple[str, int]]) -> None:
        await gate.wait()

    async def handle(record: Record) -> None: ...

    runner, _ = await start(decorate(handle, on_assigned=came), FakeConnection(), timers=clock)
    runner.on_event(Assigned(0, {}, {P0: 1}))
    await turns()
    clock.move(30.0)
    assert "on_assigned has been running for 30 s; records of orders[0] wait for it" in caplog.text
    gate.set()


@pytest.mark.parametrize("how", ["raises", "hangs"])
async def test_a_partition_is_given_back_although_on_revoked_fails_or_hangs(
    how: str, start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    clock = VirtualClock()

    async def went(partitions: list[tuple[str, int]]) -> None:
        if how == "hangs":
            await asyncio.Event().wait()
        raise OSError("disk full")

    async def handle(record: Record) -> None: ...

    connection = FakeConnection()
    runner, _ = await start(decorate(handle, on_revoked=went), connection, timers=clock)
    runner.on_event(Assigned(0, {}, {P0: 1}))
    await turns()
    runner.on_event(Revoking((P0,), 30.0))
    await turns()
    if how == "hangs":
        assert connection.gone == []
        clock.move(29.9)
        await turns()
        assert connection.gone == []
        clock.move(30.0)
        await turns()
    assert connection.gone == [P0]
    assert "on_revoked failed for orders[0]; the partitions are given back all the same" in caplog.text


async def test_a_revocation_waits_for_a_running_on_assigned(start: Run) -> None:
    said: list[Any] = []
    gate = asyncio.Event()

    async def came(partitions: list[tuple[str, int]]) -> None:
        said.append(("came", partitions))
        await gate.wait()

    async def went(partitions: list[tuple[str, int]]) -> None:
        said.append(("went", partitions))

    async def handle(record: Record) -> None:
        said.append(record.partition)

    connection = FakeConnection([record(0), record(7, partition=1)])
    runner, _ = await start(decorate(handle, on_assigned=came, on_revoked=went), connection)
    runner.on_event(Assigned(0, {}, {P0: 1, P1: 1}))
    await turns()
    runner.on_event(Revoking((P0,), 30.0))
    await turns()
    assert (said, connection.gone) == ([("came", [P0, P1])], [])
    gate.set()
    await connection.until(2)
    await turns()
    assert sorted(said[1:], key=str) == [("went", [P0]), 1]
    assert connection.gone == [P0]
    assert connection.outcomes == {0: "release", 7: "ack"}


async def test_a_failed_on_assigned_is_not_retried_after_a_revocation(start: Run) -> None:
    clock = VirtualClock()
    calls: list[Any] = []

    async def came(partitions: list[tuple[str, int]]) -> None:
        calls.append(partitions)
        raise OSError("no ledger")

    async def went(partitions: list[tuple[str, int]]) -> None:
        raise AssertionError("it never came")

    async def handle(record: Record) -> None: ...

    connection = FakeConnection()
    runner, _ = await start(decorate(handle, on_assigned=came, on_revoked=went), connection, timers=clock)
    runner.on_event(Assigned(0, {}, {P0: 1}))
    await turns()
    runner.on_event(Revoking((P0,), 30.0))
    clock.move(1.0)
    await turns()
    assert (calls, connection.gone) == ([[P0]], [P0])


async def test_on_revoked_follows_an_on_assigned_that_outlasts_the_revocation_deadline(start: Run) -> None:
    clock = VirtualClock()
    said: list[Any] = []
    gate = asyncio.Event()

    async def came(partitions: list[tuple[str, int]]) -> None:
        said.append(("came", partitions))
        await gate.wait()

    async def went(partitions: list[tuple[str, int]]) -> None:
        said.append(("went", partitions))

    async def handle(record: Record) -> None: ...

    connection = FakeConnection()
    runner, _ = await start(decorate(handle, on_assigned=came, on_revoked=went), connection, timers=clock)
    runner.on_event(Assigned(0, {}, {P0: 1, P1: 1}))
    await turns()
    runner.on_event(Revoking((P0,), 5.0))
    await turns()
    for now in (4.9, 5.2):
        assert connection.gone == []
        clock.move(now)
        await turns()
    assert connection.gone == [P0]
    runner.on_event(Assigned(0, {}, {P0: 3, P1: 1}))  # it is back
    await turns()
    assert said == [("came", [P0, P1])]
    gate.set()
    await turns()
    assert said == [("came", [P0, P1]), ("went", [P0]), ("came", [P0])]
    assert connection.gone == [P0]


async def test_an_assignment_during_shutdown_calls_no_hook(start: Run) -> None:
    said: list[Any] = []
    gate = asyncio.Event()

    async def came(partitions: list[tuple[str, int]]) -> None:
        said.append(("came", partitions))

    async def went(partitions: list[tuple[str, int]]) -> None:
        said.append(("went", partitions))

    async def handle(record: Record) -> None: ...

    class SlowConnection(FakeConnection):
        async def close(self) -> None:
            await gate.wait()
            await super().close()

    runner, task = await start(decorate(handle, on_assigned=came, on_revoked=went), SlowConnection())
    runner.on_event(Assigned(0, {}, {P0: 1}))
    await turns()
    runner.stop()
    await turns()
    assert said == [("came", [P0]), ("went", [P0])]
    runner.on_event(Assigned(0, {}, {P0: 1, P1: 2}))  # its last owner leaves, too
    await turns()
    gate.set()
    async with asyncio.timeout(20):
        await task
    assert said == [("came", [P0]), ("went", [P0])]


async def test_a_stop_waits_for_on_revoked_and_an_abort_does_not(start: Run) -> None:
    gate = asyncio.Event()

    async def went(partitions: list[tuple[str, int]]) -> None:
        await gate.wait()

    async def handle(record: Record) -> None: ...

    connection = FakeConnection()
    runner, task = await start(decorate(handle, on_revoked=went), connection)
    runner.on_event(Assigned(0, {}, {P0: 1}))
    await turns()
    runner.stop()
    await turns()
    assert not connection.closed
    gate.set()
    async with asyncio.timeout(20):
        await task
    assert connection.closed

    gate.clear()
    connection = FakeConnection()
    runner, task = await start(decorate(handle, on_revoked=went), connection)
    runner.on_event(Assigned(0, {}, {P0: 1}))
    await turns()
    runner.stop()
    await turns()
    runner.abort()
    async with asyncio.timeout(20):
        await task
    assert connection.closed


@dataclass
class Paid:
    type: Literal["paid"] = "paid"


@pytest.mark.parametrize("handlers", [1, 2])
async def test_on_revoked_follows_an_on_assigned_thread_that_ends_during_shutdown(
    handlers: int, start: Run
) -> None:
    """A thread cannot be cancelled, so on_revoked must clean up after its on_assigned."""
    said: list[Any] = []
    begun, gate = threading.Event(), threading.Event()

    def came(partitions: list[tuple[str, int]]) -> None:
        begun.set()
        assert gate.wait(20)
        said.append(("came", partitions))

    def went(partitions: list[tuple[str, int]]) -> None:
        said.append(("went", partitions))

    async def handle(record: Record) -> None: ...

    async def book(event: Paid) -> None: ...

    team = [decorate(handle, on_assigned=came, on_revoked=went), decorate(book, on_assigned=nothing)]
    (member,) = combine(team[:handlers])
    connection = FakeConnection([record(0)])
    runner, task = await start(member, connection)
    runner.on_event(Assigned(0, {}, {P0: 1}))
    async with asyncio.timeout(20):
        await eventually(begun.is_set, interval=0.001)
    runner.stop()
    await turns()
    assert not connection.closed
    gate.set()
    async with asyncio.timeout(20):
        await task
    assert said == [("came", [P0]), ("went", [P0])]
    assert connection.outcomes == {0: "release"}, "nothing is begun any more"


@pytest.mark.parametrize("failing", [False, True])
async def test_an_on_assigned_thread_that_fails_during_shutdown_is_not_retried(
    failing: bool, start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    """A hanging hook does not delay an abort either."""
    begun, gate = threading.Event(), threading.Event()
    calls: list[Any] = []

    def came(partitions: list[tuple[str, int]]) -> None:
        calls.append(partitions)
        begun.set()
        assert gate.wait(20)
        raise OSError("no disk")

    def went(partitions: list[tuple[str, int]]) -> None:
        raise AssertionError("it never came")

    async def handle(record: Record) -> None: ...

    runner, task = await start(decorate(handle, on_assigned=came, on_revoked=went), FakeConnection())
    runner.on_event(Assigned(0, {}, {P0: 1}))
    async with asyncio.timeout(20):
        await eventually(begun.is_set, interval=0.001)
    runner.stop()
    await turns()
    if failing:
        gate.set()
    else:
        runner.abort()
    async with asyncio.timeout(10):
        await task
    gate.set()
    assert calls == [[P0]]
    assert "called again" not in caplog.text


async def test_a_hooks_exception_during_cancellation_leaves_no_unretrieved_task_error() -> None:
    """Its task must not be found by the garbage collector, with an exception that nobody has looked at."""
    loop = asyncio.get_running_loop()
    unheard: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _, context: unheard.append(context))

    async def came(partitions: list[tuple[str, int]]) -> None:
        raise ValueError("no state")

    waits = asyncio.ensure_future(SideCalls("test", loop).call(came, [P0], None))
    await asyncio.sleep(0)  # it is begun
    await asyncio.sleep(0)  # the hook has raised, and whoever waits for it has not heard yet
    waits.cancel()
    await asyncio.wait([waits])
    assert waits.cancelled()
    del waits
    gc.collect()
    assert unheard == []


async def test_a_hanging_on_assigned_does_not_delay_shutdown(start: Run) -> None:
    async def came(partitions: list[tuple[str, int]]) -> None:
        await asyncio.Event().wait()

    async def went(partitions: list[tuple[str, int]]) -> None:
        raise AssertionError("it never came")

    async def handle(record: Record) -> None: ...

    connection = FakeConnection([record(0)])
    runner, task = await start(decorate(handle, on_assigned=came, on_revoked=went), connection)
    runner.on_event(Assigned(0, {}, {P0: 1}))
    await turns()
    runner.stop()
    async with asyncio.timeout(20):
        await task
    assert connection.outcomes == {0: "release"}


@pytest.mark.parametrize("kind", ["async", "thread"])
async def test_prune_is_called_now_and_then_with_the_durable_offsets(
    kind: str, start: Run, caplog: pytest.LogCaptureFixture
) -> None:
    clock = VirtualClock()
    said: list[dict[tuple[str, int], int]] = []

    def prune(floors: dict[tuple[str, int], int]) -> None:
        said.append(floors)
        if len(said) == 1:
            raise OSError("no database")

    async def prune_async(floors: dict[tuple[str, int], int]) -> None:
        prune(floors)

    async def handle(record: Record) -> None: ...

    async def at(seconds: float, calls: int) -> None:
        clock.move(seconds)
        await turns()
        async with asyncio.timeout(20):
            while len(said) < calls:
                await asyncio.sleep(0.001)
        await asyncio.sleep(0.01)
        assert len(said) == calls

    connection = FakeConnection()
    handler = decorate(handle, prune=prune if kind == "thread" else prune_async, prune_every=300)
    runner, task = await start(handler, connection, timers=clock)
    await at(59, 0)
    await at(60, 0)  # nothing is durable yet
    connection.committed = {P0: 7}
    await at(360, 1)
    assert "prune failed, and is called again in 300 s" in caplog.text
    connection.committed = {P0: 9}
    await at(659, 1)
    await at(661, 2)
    assert said == [{P0: 7}, {P0: 9}]
    runner.stop()
    async with asyncio.timeout(20):
        await task
    await at(5_000, 2)


@pytest.mark.parametrize("hook", ["x", lambda: None, lambda a, b: None])
@pytest.mark.parametrize("field", ["on_assigned", "on_revoked", "prune"])
def test_invalid_hooks_are_refused(field: str, hook: Any) -> None:
    with pytest.raises(InvalidArgumentError) as caught:
        options(**{field: hook})
    assert caught.value.metadata["field"] == field
