"""Acks that wait for the log cost few entries and messages, and only a double crash repeats their records.

Real clients work against three brokers in virtual time.
"""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from holdfast import Transaction
from holdfast.client.consuming.member_core import MemberCore
from holdfast.storage import groups, topics
from tests.support.sim_callers import TopicStage


class Scene(TopicStage):
    """Runs workers on a backlog, and notes the offset of each call in ``calls``."""

    def __init__(self):
        super().__init__()
        self.calls = []

    def publish(self, count):
        self.until(self.spawn(lambda bus: bus.publish_many("t", range(count), ["k"] * count), self.admin))

    def start_worker(self, name, seconds, **options):
        async def handle(number: int) -> None:
            await asyncio.sleep(seconds)
            self.calls.append(number)

        async def commit(number: int, tx: Transaction) -> None:
            await handle(number)

        async def story(bus):
            self.bus = bus
            bus.subscriber("t", group="g", ack_timeout=5, **options)(commit if options else handle)
            await bus.run(signals=False)

        self.worker = self.program(name)
        self.running = self.spawn(story, self.worker)

    def wait_for_calls(self, count):
        assert self.sim.run_until(lambda: len(self.calls) >= count, 30)

    def lag(self):
        """Return how many handled records are not yet settled in the log."""
        with self.sim.leader().store.read() as reader:
            return len(self.calls) - (groups.committed(reader, "g", topics.find(reader, "t").id, 0) or 0)

    def lags(self, seconds):
        found = []
        for _ in range(round(seconds / 0.02)):
            self.sim.run_for(0.02)
            found.append(self.lag())
        return found


@pytest.fixture
def scene():
    made = Scene()
    yield made
    made.front.close()


@pytest.fixture
def received(monkeypatch):
    """Count the kinds of the messages that members get."""
    kinds, receive = Counter(), MemberCore.receive

    def count(core, response):
        kinds[response.WhichOneof("kind")] += 1
        return receive(core, response)

    monkeypatch.setattr(MemberCore, "receive", count)
    return kinds


@pytest.mark.parametrize(("rate", "least", "most"), [(50, 20, 28), (1_000, 200, 300)])
def test_the_lag_is_half_a_second_of_few_records_and_less_of_many(scene, rate, least, most):
    scene.publish(3 * rate // 2)
    scene.start_worker("a", 1 / rate)
    scene.wait_for_calls(1)
    assert least <= max(scene.lags(1.2)) <= most


@pytest.mark.parametrize(("event", "most"), [("stop", 0), ("transfer", 0), ("crash", 0), ("both crash", 28)])
def test_only_a_crash_of_both_leader_and_worker_repeats_records(scene, event, most):
    scene.publish(100)
    scene.start_worker("a", 0.02)
    scene.wait_for_calls(1)
    assert scene.sim.run_until(lambda: scene.lag() >= 15, 2)
    leader = scene.sim.leader()
    if event == "stop":
        scene.worker.loop.call_soon(scene.bus.stop)
        scene.sim.run_for(0.1)
        assert (scene.running.done(), scene.lag()) == (True, 0), "a stop does not wait for the interval"
    elif event == "transfer":
        scene.spawn(lambda bus: bus.transfer_leadership(), scene.admin)
        assert scene.sim.run_until(lambda: scene.sim.leader() not in (None, leader), 5)
    else:
        scene.sim.crash(leader.node_id)
    if event == "both crash":
        scene.worker.kill()
    if event in ("stop", "both crash"):
        scene.start_worker("b", 0.02)
    assert scene.sim.run_until(lambda: 99 in scene.calls, 30)
    assert set(scene.calls) == set(range(100))
    assert min(most, 15) <= len(scene.calls) - 100 <= most


def test_a_handler_gets_its_confirmations_and_committed_offsets_in_one_message(scene, received):
    scene.publish(1)
    scene.start_worker("a", 0)
    scene.wait_for_calls(1)
    scene.sim.run_for(0.6)
    assert (scene.lag(), received["delivery"], received["committed"]) == (0, 2, 0)


def test_a_busy_handler_is_not_sent_the_committed_offset_of_each_transaction(scene, received):
    scene.publish(40)
    scene.start_worker("a", 0.005, semantics="exactly_once")
    scene.wait_for_calls(40)
    scene.sim.run_for(0.2)
    assert scene.lag() == 0
    assert 1 <= received["committed"] <= 8
