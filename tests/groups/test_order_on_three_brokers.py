"""A record never comes again after a later one of its key or partition, unless the later ones follow again.

Real clients work against three brokers in virtual time. All records have one key.
"""

from __future__ import annotations

import asyncio
from itertools import pairwise

import pytest

from tests.support.sim_callers import TopicStage

RECORDS = 30


class Workers(TopicStage):
    """Notes the calls of all workers in ``calls``, as pairs of worker and offset."""

    def __init__(self):
        super().__init__()
        self.calls, self.workers, self.buses = [], {}, {}

    def publish(self, count=RECORDS):
        self.spawn(lambda bus: bus.publish_many("t", range(count), ["k"] * count), self.admin)

    def start_worker(self, name, seconds=0.02, **options):
        async def handle(number: int) -> None:
            self.calls.append((name, number))
            await asyncio.sleep(seconds)

        async def story(bus):
            self.buses[name] = bus
            bus.subscriber("t", group="g", ack_timeout=5, **options)(handle)
            await bus.run(signals=False)

        self.workers[name] = self.program(name)
        self.spawn(story, self.workers[name])
        assert self.sim.run_until(lambda: name in self.buses and self.buses[name].ready, 10)

    def stop_worker(self, name):
        self.workers[name].loop.call_soon(self.buses[name].stop)

    def wait_for_call(self, name, number=0, limit=20):
        assert self.sim.run_until(lambda: any(who == name and at >= number for who, at in self.calls), limit)

    def assert_order(self):
        self.sim.run_for(20)
        offsets = [offset for _, offset in self.calls]
        assert all(after <= before + 1 for before, after in pairwise(offsets)), self.calls
        assert offsets[-1] == RECORDS - 1, self.calls


@pytest.fixture
def scene():
    made = Workers()
    yield made
    made.front.close()


@pytest.mark.parametrize("options", [{}, {"fair_by": "key"}], ids=["plain", "tenants"])
def test_the_leader_and_a_worker_die_just_after_its_ack(scene, options):
    for name in "ab":
        scene.start_worker(name, ordering="key", prefetch=1, concurrency=1, **options)
    scene.publish()
    assert scene.sim.run_until(lambda: len(scene.calls) == 3)
    # The leader can no longer store acks, but goes on serving its members for a while.
    leader, worker = scene.sim.leader().node_id, scene.calls[-1][0]
    for follower in scene.sim.followers():
        scene.sim.network.cut(leader, follower.node_id)
    scene.stop_worker(worker)
    scene.sim.run_for(0.1)
    scene.workers[worker].kill()
    scene.sim.crash(leader)
    scene.assert_order()


@pytest.mark.parametrize("ordering", ["key", "partition"])
def test_the_leader_dies_with_an_unstored_ack_while_the_worker_runs_the_next_record(scene, ordering):
    scene.start_worker("a", seconds=0.1, ordering=ordering, prefetch=1, concurrency=1)
    scene.publish()
    scene.wait_for_call("a", 2)
    leader = scene.sim.leader().node_id
    for follower in scene.sim.followers():
        scene.sim.network.cut(leader, follower.node_id)
    scene.wait_for_call("a", 3)
    assert scene.sim.leader().node_id == leader
    scene.sim.crash(leader)
    scene.assert_order()


@pytest.mark.parametrize("ordering", ["key", "partition"])
def test_a_worker_returns_with_acks_that_another_worker_has_overtaken(scene, ordering):
    scene.start_worker("a", ordering=ordering, prefetch=100, concurrency=1)
    scene.publish()
    scene.wait_for_call("a")
    for address in scene.front.endpoints:
        scene.front.clients.cut("a", address, "refused")
    scene.wait_for_call("a", 3)
    scene.start_worker("b", seconds=1, ordering=ordering, prefetch=1, concurrency=1)
    scene.wait_for_call("b")
    scene.stop_worker("b")
    scene.sim.run_for(2)
    scene.front.clients.heal_all()
    scene.assert_order()
