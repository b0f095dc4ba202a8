"""Real clients wait through a load that outlasts their timeouts, on three brokers in virtual time."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from itertools import count

import pytest

from holdfast import GroupDefinition, Record, Retry
from holdfast.client.consuming.group_stream import GroupStream
from holdfast.cluster.delivery.fetching.catch_up import CatchUp
from holdfast.cluster.delivery.group.send import sending
from holdfast.cluster.delivery.settings import DeliverySettings
from tests.support.sim_callers import ReceiveStage

PARKED = 8
#: A load of the parked records takes about 7 s, which is longer than the group's timeouts.
SLOW = replace(DeliverySettings(), retries_per_step=1, step_pause=1.2)
OPTIONS = {"ordering": "key", "ack_timeout": 5, "retry": Retry(initial=0)}


class Night(ReceiveStage):
    """Has a group whose first records are parked."""

    def __init__(self):
        super().__init__()
        self.begun = []
        self.restart(SLOW)

    def restart(self, settings):
        self.front.delivery = settings
        for node_id in list(self.sim.ids):
            self.sim.crash(node_id)
            self.start(node_id)
        self.sim.elect()

    @property
    def is_loading(self):
        broker = self.front.processes[self.sim.leader().node_id]
        group = broker.services.node.groups.live_group("g")
        return group is not None and group.is_loading

    def park(self, options):
        async def story(bus):
            await bus.publish_many("t", ["parked"] * PARKED, range(PARKED))
            async with bus.join("g", GroupDefinition(topics="t", **options)) as member:
                for _ in range(PARKED):
                    (record,) = await member.take(1)
                    member.park(record, None, "until the morning")
                await member.settled()

        self.do(story)

    def work(self, seconds, keys, **options):
        """Park records, and start a worker that has begun the first of some new ones."""
        self.park(OPTIONS | {name: options[name] for name in options.keys() & {"semantics"}})

        async def handle(record: Record) -> None:
            self.begun.append((record.offset, record.attempt, self.sim.world.now))
            await asyncio.sleep(seconds)

        async def story(bus):
            bus.subscriber("t", group="g", **OPTIONS, **options)(handle)
            await bus.run(signals=False)

        self.do(lambda bus: bus.publish_many("t", ["new"] * len(keys), keys))
        self.spawn(story, self.program("worker"))
        assert self.sim.run_until(lambda: self.begun, 30)

    def hand_over(self, *, to_callers=False):
        """Change the leader, and wait until a worker, or else a call of ``Receive``, has begun the load."""
        successor = next(each for each in self.sim.ids if each != self.sim.leader().node_id)
        self.do(lambda bus: bus.transfer_leadership(successor))
        if to_callers:
            self.caller = self.spawn(lambda bus: bus.receive("g", wait=0), self.program("caller"))
        assert self.sim.run_until(lambda: self.is_loading, 1)

    @property
    def lag(self):
        return sum(each.records for each in self.do(lambda bus: bus.lag("g")))


@pytest.fixture
def night():
    made = Night()
    yield made
    made.front.close()
    assert made.front.loops.errors == []


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
def test_calls_that_end_during_a_load_are_settled_and_not_repeated(night, semantics):
    night.work(3, ["a", "b", "c", "d"], concurrency=2, semantics=semantics)
    night.hand_over()
    night.sim.run_for(5.5)
    assert night.is_loading
    night.sim.run_for(15)
    assert sorted(each[:2] for each in night.begun) == [(PARKED + n, 1) for n in range(4)]
    assert night.lag == PARKED


def test_a_commit_also_waits_between_the_welcome_and_the_assignment(night, monkeypatch):
    """Only the assignment tells a member which of its claims it keeps."""
    stock = GroupStream.receive

    def receive(stream, response):
        if response.HasField("assignment") and not stream.core.is_assigned:
            stream.loop.call_later(0.5, lambda: (stock(stream, response), stream.flush_now()))
            return None
        return stock(stream, response)

    night.work(3, ["a"], semantics="exactly_once")
    monkeypatch.setattr(GroupStream, "receive", receive)
    night.hand_over()
    night.sim.run_for(20)
    assert [each[:2] for each in night.begun] == [(PARKED, 1)]
    assert night.lag == PARKED


@pytest.mark.parametrize("action", ["pause", "erase"])
def test_a_worker_begins_no_prefetched_record_that_was_stopped_during_a_load(night, action):
    night.work(0.05, ["a"] * 200, concurrency=1, prefetch=100)
    night.sim.run_for(0.5)
    night.hand_over()
    night.do(lambda bus: bus.pause_group("g", wait=False) if action == "pause" else bus.erase("t", ["a"]))
    returned_at = night.sim.world.now
    assert night.is_loading
    night.sim.run_for(15)
    assert not night.is_loading
    assert night.begun[-1][2] < returned_at + 0.5


def test_a_worker_begins_no_prefetched_record_while_a_new_filter_causes_a_load(night):
    night.work(0.05, ["a"] * 200, concurrency=1, prefetch=100)
    night.sim.run_for(0.5)
    definition = night.do(lambda bus: bus.group("g")).definition
    night.do(lambda bus: bus.put_group("g", replace(definition, where="key != 'a'")))
    returned_at = night.sim.world.now
    assert night.sim.run_until(lambda: night.is_loading, 1)
    night.sim.run_for(15)
    assert not night.is_loading
    assert night.begun[-1][2] < returned_at + 0.5


def test_a_wait_for_a_pause_outlasts_the_load_and_the_running_call(night):
    night.work(10, ["a"])
    night.hand_over()
    night.do(lambda bus: bus.pause_group("g", wait=True, timeout=30))
    assert night.sim.world.now >= night.begun[0][2] + 10
    assert night.lag == PARKED


def test_a_call_without_a_wait_finds_a_record_behind_the_loaded_retries(night, monkeypatch):
    """The cursor of one partition rests after it has passed its retries, and so holds up the others."""
    names = [f"t{number}" for number in range(3)]

    async def story(bus):
        for name in names:
            await bus.create_topic(name, partitions=1)
            await bus.publish_many(name, ["parked"] * 2, ["a", "b"])
        async with bus.join("g", GroupDefinition(topics=names, **OPTIONS)) as member:
            for _ in range(2 * len(names)):
                (record,) = await member.take(1)
                member.park(record, None, "until the morning")
            await member.settled()
        await bus.publish(names[-1], "new", key="c")

    night.do(story)
    night.restart(replace(SLOW, step_pause=0.0))
    slow_machine = count(step=0.15).__next__
    monkeypatch.setattr(sending, "CatchUp", lambda per_step, _: CatchUp(per_step, slow_machine))
    assert list(night.receive(wait=0)) == ["new"]


@pytest.mark.parametrize("options", [{}, {"max_lease": 5}])
@pytest.mark.parametrize("settles", ["during", "after"])
def test_no_lease_of_receive_runs_out_because_of_a_load(night, options, settles):
    night.park(OPTIONS | options)
    night.do(lambda bus: bus.publish("t", "new", key="a"))
    token = night.receive(wait=30)["new"]
    night.hand_over(to_callers=True)
    if settles == "after":
        assert night.sim.run_until(lambda: not night.is_loading, 30)
        assert night.receive(wait=1) == {}
    assert night.settle(token) == {}
    assert not night.until(night.caller)
    assert night.receive(wait=1) == {}
    assert night.lag == PARKED
