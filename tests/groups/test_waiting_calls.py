"""Calls of Receive that wait cost little, and none of them misses the moment at which it can go on.

The leader also wakes one call each second. A lost wake-up would therefore only delay a call, so these tests
allow much less than a second.
"""

import asyncio
import random
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.errors import HoldfastError
from holdfast.rpc.services import consume
from tests.support.sim_callers import ReceiveStage

AT_ONCE = 0.2


class Scene(ReceiveStage):
    def wait(self, calls, records=1, **more):
        """Start calls one after the other, and return their tasks once all of them wait."""
        tasks = []
        for _ in range(calls):
            tasks.append(self.spawn(lambda bus: bus.receive("g", records, wait=50, **more), self.admin))
            self.sim.run_for(0.05)
        return tasks

    def publish(self, count):
        self.do(lambda bus: bus.publish_many("t", [str(at) for at in range(count)], range(count)))

    def work(self, callers, calls, longest=0.0):
        """Let each caller take single records, and carry its acks. A record takes up to ``longest`` s."""
        seed = 1
        chance = random.Random(seed)

        async def call(bus):
            acks = []
            for _ in range(calls):
                acks = [each.token for each in await bus.receive("g", wait=5, acks=acks)]
                assert acks
                await asyncio.sleep(chance.uniform(0, longest))
            await bus.settle(acks)

        self.do(lambda bus: asyncio.gather(*(call(bus) for _ in range(callers))))


@pytest.fixture
def scene():
    made = Scene()
    yield made
    made.front.close()
    assert made.front.loops.errors == []


@contextmanager
def counted_calls():
    """Count the calls of Python functions in the services that consume."""
    folder, count = str(Path(consume.__file__).parent), [0]

    def note(frame, event, _):
        count[0] += event == "call" and frame.f_code.co_filename.startswith(folder)

    sys.setprofile(note)
    try:
        yield count
    finally:
        sys.setprofile(None)


# -- costs ---------------------------------------------------------------------------------


def test_a_backlog_does_not_make_later_records_dearer_for_waiting_calls(scene):
    def cost_of_a_record():
        scene.sim.run_for(0.1)
        with counted_calls() as count:
            scene.publish(1)
            scene.sim.run_for(0.1)
        return count[0]

    async def call_for_ever(bus):
        acks = []
        while True:
            acks = [each.token for each in await bus.receive("g", wait=50, acks=acks)]

    scene.begin("")
    scene.spawn(lambda bus: asyncio.gather(*(call_for_ever(bus) for _ in range(32))), scene.admin)
    before = min(cost_of_a_record() for _ in range(3))
    scene.publish(100)
    scene.sim.run_for(2)
    assert 0 < min(cost_of_a_record() for _ in range(3)) <= 2.5 * before


@pytest.mark.release
def test_a_call_among_many_costs_at_most_twice_as_much_as_a_lone_call(scene):
    def cost_of_a_call(callers, calls):
        scene.publish(callers * (calls + 3))
        scene.work(callers, 3)
        with counted_calls() as count:
            scene.work(callers, calls)
        return count[0] / (callers * calls)

    scene.begin("")
    alone, among_many = cost_of_a_call(1, 50), cost_of_a_call(64, 15)
    assert 0 < among_many <= 2 * alone


def test_eight_callers_of_single_records_share_their_log_entries(scene):
    scene.begin("")
    scene.publish(8 * 24)
    scene.work(8, 4)
    before = scene.sim.leader().engine.status().last_log_index
    scene.work(8, 20, longest=0.002)
    entries = scene.sim.leader().engine.status().last_log_index - before
    assert entries / (8 * 20) <= 0.45


# -- wake-ups ------------------------------------------------------------------------------


@pytest.mark.parametrize("ordering", ["key", "none"])
def test_one_batch_reaches_as_many_waiting_calls_as_it_has_records(scene, ordering):
    scene.begin("", ordering)
    calls = scene.wait(8)
    scene.publish(6)
    scene.sim.run_for(AT_ONCE)
    assert sum(call.done() for call in calls) == 6


@pytest.mark.parametrize("method", ["receive", "settle"])
def test_a_call_that_only_needs_a_receiver_does_not_stand_behind_waiting_calls(scene, method):
    """The waiting calls find no records once the receiver has joined, and so they wake nobody."""
    scene.begin("a0")
    held = scene.receive()
    scene.settle(*held.values())
    scene.sim.run_for(DeliverySettings().receiver_idle + 2)
    followers = [node.node_id for node in scene.sim.followers()]

    async def call_behind_others(bus):
        await bus.receive("other", wait=0.5, definition=scene.definition)  # The client finds the leader.
        for node_id in followers:
            scene.sim.pause(node_id)
        others = [asyncio.create_task(bus.receive("g", wait=3)) for _ in range(20)]
        await asyncio.sleep(0.02)
        call = asyncio.create_task(bus.receive("g") if method == "receive" else bus.settle(held.values()))
        await asyncio.sleep(0.02)
        assert not call.done()
        for node_id in followers:
            scene.sim.resume(node_id)
        done, _ = await asyncio.wait([call], timeout=AT_ONCE)
        await asyncio.gather(call, *others)
        return bool(done)

    assert scene.do(call_behind_others)


def test_a_waiting_retry_gets_the_records_of_its_earlier_attempt(scene):
    """The caller has lost its first attempt, but the leader does not know that."""
    scene.begin("")
    (first,), _, (retry,) = scene.wait(1, request_id="r"), scene.wait(8), scene.wait(1, request_id="r")
    for _ in range(10):
        if not (first.done() or retry.done()):
            scene.publish(1)
            scene.sim.run_for(AT_ONCE)
    assert [each.token for each in first.result()] == [each.token for each in retry.result()] != []


def test_all_waiting_calls_learn_that_their_topic_is_deleted(scene):
    scene.begin("")
    calls = scene.wait(8)
    scene.do(lambda bus: bus.delete_topic("t"))
    scene.sim.run_for(2 * AT_ONCE)
    assert all(call.done() and isinstance(call.exception(), HoldfastError) for call in calls)


def test_a_receiver_whose_lease_has_run_out_serves_the_next_call(scene):
    scene.begin("a0", "partition", ack_timeout=5)
    assert list(scene.receive()) == ["a0"]
    assert scene.seconds_until("a0") < 5 + 2 * AT_ONCE
