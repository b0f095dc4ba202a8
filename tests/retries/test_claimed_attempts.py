"""A new leader tells a running retry from a failed call by the attempt that the worker's claim names."""

import asyncio

import pytest

from holdfast import Record, Retry, RetryLater
from holdfast.cluster.levels import LATEST
from holdfast.storage import retries
from tests.support.sim_stage import OPTIONS, Stage

pytestmark = pytest.mark.parametrize("ordering", ["partition", "key", "none"])


@pytest.fixture
def stage():
    stage = Stage(level=LATEST)
    yield stage
    stage.front.close()


def start(stage, handle, workers, **options):
    """Start the workers of a group, and publish one record for them."""

    async def work(process):
        async with process.client(OPTIONS) as bus:
            bus.subscriber("t", group="g", **options)(handle)
            await bus.run(signals=False)

    async def publish(process):
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("t", partitions=1)
            await asyncio.sleep(2)
            await bus.publish("t", b"job", key="k")

    for process in map(stage.program, workers):
        process.loop.create_task(work(process))
    process = stage.program()
    process.loop.create_task(publish(process))


def has_stored_a_failure(node):
    with node.store.read() as reader:
        return retries.count(reader) > 0


def test_a_running_retry_is_called_once_although_the_new_leader_has_a_slower_clock(stage, ordering):
    sim, calls = stage.sim, []

    async def handle(record: Record):
        calls.append(record.attempt)
        if record.attempt == 1:
            raise RetryLater(5)
        await asyncio.sleep(10)

    for node in sim.followers():
        node.clock.wall_skew_us = -4_000_000
    start(stage, handle, ["busy", "idle"], ordering=ordering)
    assert sim.run_until(lambda: len(calls) == 2, 20)
    sim.run_for(0.1)
    sim.crash(sim.leader().node_id)
    sim.run_for(15)
    assert calls == [1, 2]


def test_a_failed_call_costs_one_attempt_although_the_leader_dies_before_it_confirms_that(stage, ordering):
    sim, calls = stage.sim, []

    async def handle(record: Record):
        calls.append(record.attempt)
        if record.attempt == 1:
            raise RetryLater(0.01)

    start(stage, handle, ["worker"], ordering=ordering, retry=Retry(attempts=2), dead_letter="dead")
    leader = sim.leader()
    assert sim.run_until(lambda: has_stored_a_failure(leader), 20)
    sim.crash(leader.node_id)
    sim.run_for(5)
    assert calls == [1, 2]
