"""A replayed call that hangs in its thread keeps its slot, and harms no live record."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from holdfast import Record, WorkerState, subscriber
from holdfast.client.handlers.runner import Runner
from holdfast.client.handlers.scheduling.slots import HEAD_START, HUNG_SECONDS
from holdfast.testing.clock import VirtualClock
from tests.support.waiting import eventually

from .kit import FakeConnection, record, turns

REPLAYED, TIMEOUT = 0, 3


@pytest.fixture
async def worker():
    """Run a handler whose only slot is taken by a replayed call, until ``over`` is set."""
    began, over, clock, member = threading.Event(), threading.Event(), VirtualClock(), FakeConnection()

    @subscriber("orders", group="g", ordering="none", concurrency=1, timeout=TIMEOUT, on_replay="run")
    def handle(record: Record):
        if record.offset == REPLAYED:
            began.set()
            over.wait()

    async def advance(seconds):
        await turns()
        clock.move(clock.time() + seconds)
        await turns()

    async def end_replay():
        replay.stop()
        await tasks[1]

    live = Runner(handle, member, timers=clock)
    replayed = FakeConnection([record(REPLAYED)])
    replay = Runner(handle, replayed, timers=clock, live=live)
    tasks = [asyncio.create_task(runner.run()) for runner in (live, replay)]
    await eventually(began.is_set, interval=0.001)
    yield SimpleNamespace(
        live=live, member=member, replayed=replayed, over=over, advance=advance, end_replay=end_replay
    )
    over.set()
    replay.abort()
    live.abort()
    await asyncio.gather(*tasks)


async def test_no_live_record_times_out_behind_the_call_of_a_replay_that_has_ended(worker):
    await worker.advance(TIMEOUT)
    await worker.end_replay()
    worker.member.deliver(record(1))
    await worker.advance(HUNG_SECONDS)
    assert worker.member.outcomes == {1: "release"}
    assert (worker.live.status.state, worker.live.busy) == (WorkerState.STUCK, 1)


@pytest.mark.parametrize("replay_ends", [False, True])
async def test_live_records_are_left_to_other_workers_until_the_call_ends(worker, replay_ends):
    member = worker.member
    member.deliver(record(1))
    await worker.advance(TIMEOUT)
    assert (member.outcomes, member.flow) == ({1: "release"}, ["pause"])
    if replay_ends:
        await worker.end_replay()
    worker.over.set()
    await eventually(lambda: "resume" in member.flow, interval=0.001)
    member.deliver(record(2))
    await member.until(2)
    assert member.outcomes == {1: "release", 2: "ack"}


async def test_live_records_return_before_the_replay_does(worker):
    await worker.advance(TIMEOUT)
    worker.over.set()
    await eventually(lambda: "resume" in worker.member.flow, interval=0.001)
    assert worker.replayed.flow == ["pause"]
    await worker.advance(HEAD_START)
    assert worker.replayed.flow == ["pause", "resume"]
