"""A suspect runs while no other call of its process does, and neither side starves."""

from __future__ import annotations

import asyncio
import threading

import pytest

from holdfast import GroupDefinition, Record, Retry, subscriber
from holdfast.client.handlers.runner import Runner
from holdfast.client.handlers.scheduling.suspects import PATIENCE, Process
from holdfast.client.model.events import Lost
from holdfast.testing.clock import VirtualClock
from tests.support.waiting import eventually

from .kit import FakeConnection, record, turns
from .suspect_kit import Member, suspect


class Worker:
    """Runs handlers of one process in virtual time, and notes when each record began."""

    def __init__(self):
        self.process, self.clock = Process(), VirtualClock()
        self.began, self.running, self.company = {}, set(), {}
        self.runners = {}

    def add(self, seconds, **options):
        @subscriber("orders", group="g", ordering="none", prefetch=100, **options)
        async def handle(record: Record) -> None:
            self.began[record.offset] = self.clock.time()
            self.running.add(record.offset)
            for offset in self.running:
                self.company.setdefault(offset, set()).update(self.running - {offset})
            await self.clock.sleep(seconds)
            self.running.remove(record.offset)

        return self.start(handle)

    def start(self, handler):
        runner = Runner(handler, member := Member(), timers=self.clock, process=self.process)
        self.runners[runner] = asyncio.create_task(runner.run())
        return member

    async def advance(self, seconds=0):
        end = self.clock.time() + seconds
        await turns()
        while (due := self.clock.due()) <= end:
            self.clock.move(due)
            await turns()
        self.clock.move(end)


@pytest.fixture
async def worker():
    yield (made := Worker())
    for runner in made.runners:
        runner.abort()
    await asyncio.gather(*made.runners.values())
    assert (made.process.runners, made.process.line, made.process.is_held) == ([], [], False)


async def test_suspects_run_alone_and_leave_half_the_time_to_others(worker):
    healthy, first, second = worker.add(1, concurrency=2), worker.add(2), worker.add(2)
    healthy.deliver(*map(record, range(20)))
    await worker.advance()
    first.deliver(suspect(100))
    second.deliver(suspect(200))
    await worker.advance(0.5)
    assert first.extended == second.extended == [], "a suspect that waits must not be announced"
    await worker.advance(30)
    assert (worker.company[100], worker.company[200]) == (set(), set())
    assert (worker.began[100], worker.began[2], worker.began[200]) == (1, 3, 7)
    assert len(healthy.told) == 20


async def test_calls_wait_for_the_leader_before_and_after_a_suspect(worker):
    healthy, other = worker.add(1), worker.add(1)
    other.answers.clear()
    other.deliver(suspect(100))
    await worker.advance(1)
    healthy.deliver(record(0))
    await worker.advance(1)
    assert (other.extended, worker.began) == ([(100, 0)], {})
    other.answers.set()
    await worker.advance()
    other.answers.clear()
    await worker.advance(5)
    assert (other.outcomes, list(worker.began)) == ({100: "ack"}, [100])
    other.answers.set()
    await worker.advance()
    assert list(worker.began) == [100, 0]


async def test_a_suspect_does_not_wait_for_its_batch_to_fill(worker):
    @subscriber("orders", group="g", batch=10, max_wait=60)
    async def handle(records: list[Record]) -> None: ...

    member = worker.start(handle)
    member.deliver(suspect(100))
    await worker.advance()
    assert member.outcomes == {100: "ack"}


async def test_a_suspect_is_given_back_if_the_leader_does_not_answer(worker):
    member = worker.add(1)
    member.times_out = True
    member.deliver(suspect(100))
    await worker.advance()
    assert (member.outcomes, worker.began) == ({100: "release"}, {})


async def test_long_calls_neither_stop_the_process_nor_starve_the_suspect(worker, caplog):
    slow, quick, other = worker.add(3.5 * PATIENCE), worker.add(1), worker.add(1)
    slow.deliver(*map(record, range(10, 30)))
    await worker.advance()
    other.deliver(suspect(100))
    await worker.advance(1)
    quick.deliver(record(0))
    await worker.advance(10 * PATIENCE)
    assert worker.began[0] == 1
    assert (worker.began[100], worker.company[100]) == (3.5 * PATIENCE, set())
    assert "has to run alone, but other calls did not end within 10 s" in caplog.text


async def test_a_quick_handler_works_while_a_suspect_waits_for_a_slow_one(worker):
    slow, quick, other = worker.add(8), worker.add(0.75), worker.add(1)
    slow.deliver(record(50), record(51))
    await worker.advance()
    other.deliver(suspect(100))
    await worker.advance(1.5)
    quick.deliver(*map(record, range(20)))
    await worker.advance(8)
    assert (worker.began[100], worker.company[100]) == (8.25, set())
    assert worker.began[8] == 7.5


async def test_a_suspect_that_is_taken_back_frees_the_process(worker):
    slow, quick, other = worker.add(9), worker.add(1), worker.add(1)
    slow.deliver(record(1))
    await worker.advance()
    other.deliver(suspect(100))
    await worker.advance(1)
    quick.deliver(record(0))
    list(worker.runners)[2].on_event(Lost("orders", 0, 100))
    await worker.advance()
    assert (list(worker.began), other.extended) == ([1, 0], [])


@pytest.mark.parametrize("how", ["max_lease", "taken back"])
async def test_a_suspect_that_hangs_frees_the_process_when_its_lease_is_over(worker, caplog, how):
    quick, other = worker.add(1), worker.add(1000)
    other.deliver(suspect(100))
    await worker.advance(1)
    quick.deliver(record(0))
    await worker.advance(2.5 * PATIENCE)
    assert list(worker.began) == [100]
    assert caplog.text.count("still runs alone") == 1
    if how == "max_lease":
        other.is_overdue = lambda record: True
    else:
        list(worker.runners)[1].on_event(Lost("orders", 0, 100))
    await worker.advance(PATIENCE)
    assert list(worker.began) == [100, 0]


async def test_a_suspect_waits_for_a_call_on_another_event_loop(worker):
    began, may_end = threading.Event(), threading.Event()

    @subscriber("orders", group="other")
    def handle(record: Record) -> None:
        began.set()
        may_end.wait(20)

    async def run_other():
        runner = Runner(handle, connection := FakeConnection([record(1)]), process=worker.process)
        running = asyncio.create_task(runner.run())
        await connection.until(1)
        runner.stop()
        await running

    other = asyncio.create_task(asyncio.to_thread(asyncio.run, run_other()))
    await asyncio.to_thread(began.wait, 20)
    worker.add(1).deliver(suspect(100))
    await worker.advance(1)
    assert worker.began == {}
    may_end.set()
    await eventually(lambda: worker.began)
    await other


@pytest.mark.parametrize("published", ["before", "during"])
async def test_a_paused_handler_loses_no_attempt_by_max_lease(test, client, monkeypatch, published):
    process, calls = Process(), []
    monkeypatch.setattr("holdfast.client.client.Process", lambda: process)
    test.create_topic("payments", 1)

    limits = {"retry": Retry(attempts=3), "dead_letter": "dead"}

    @test.subscriber("payments", group="g", concurrency=1, **limits)
    async def pay(record: Record) -> None:
        calls.append((record.offset, record.attempt))
        await test.clock.sleep(0.5)

    await test.advance(1)
    await client.put_group("g", GroupDefinition(topics="payments", max_lease=5, **limits))
    await test.advance(1)
    if published == "during":
        process.hold(is_held=True)
    for number in range(8):
        await test.publish("payments", b"%d" % number)
    await test.advance(0.1)
    process.hold(is_held=True)
    await test.advance(60)
    assert len(calls) == (published == "before")
    process.hold(is_held=False)
    await test.advance(60)
    assert calls == [(offset, 1) for offset in range(8)]


async def test_a_handler_that_is_paused_again_and_again_loses_no_attempt(test, monkeypatch):
    process, calls = Process(), []
    monkeypatch.setattr("holdfast.client.client.Process", lambda: process)
    monkeypatch.setattr("holdfast.cluster.delivery.partition.flow.MOST_RELEASES", 5)
    test.create_topic("payments", 1)

    @test.subscriber("payments", group="g", concurrency=1, retry=Retry(attempts=3), dead_letter="dead")
    async def pay(record: Record) -> None:
        calls.append((record.offset, record.attempt))
        await test.clock.sleep(10)

    for number in range(4):
        await test.publish("payments", b"%d" % number)
    for _ in range(12):
        await test.advance(0.1)
        process.hold(is_held=True)
        await test.advance(0.1)
        process.hold(is_held=False)
    await test.advance(60)
    assert calls == [(offset, 1) for offset in range(4)]
