"""A handler's confirmations wait for another message, but none is lost, and nobody has to wait for one."""

import asyncio
from collections import Counter

import pytest

from holdfast import Record
from holdfast.client.consuming.lease_clock import PROBE, LeaseClock
from holdfast.client.consuming.member_core import MemberCore
from holdfast.cluster.levels import LATEST
from tests.support.sim_stage import OPTIONS, Stage

#: A worker sends a probe at this interval, so it has sent one by then.
PROBE_S = 5.0


class Scene:
    """Runs one handler, and notes the messages that it gets."""

    def __init__(self, monkeypatch):
        self.stage = Stage(level=LATEST)
        self.sim, self.process = self.stage.sim, self.stage.program()
        self.bus, self.handled, self.messages = self.process.client(OPTIONS), [], []
        stock = MemberCore.receive

        def receive(core, response):
            self.messages.append(response)
            return stock(core, response)

        monkeypatch.setattr(MemberCore, "receive", receive)

    def do(self, work):
        return self.stage.run(work, self.process)

    def start(self):
        @self.bus.subscriber("t", group="g")
        async def handle(record: Record):
            self.handled.append(record.offset)
            await asyncio.sleep(600 if record.value == b"job" else 0)

        self.do(self.bus.start())
        self.do(self.bus.create_topic("t", partitions=1))
        self.running = self.process.loop.create_task(self.bus.run(signals=False))
        self.sim.run_for(PROBE_S + 0.5)
        self.messages.clear()

    def publish(self, then_wait, value=b"event"):
        async def publish():
            await self.bus.publish("t", value)
            await asyncio.sleep(then_wait)

        self.do(publish())

    def confirmed(self):
        answers = [it.delivery.settled if it.HasField("delivery") else it.settled for it in self.messages]
        return sorted(number for it in answers for number in (it.number, *it.also) if 0 < number < PROBE)


@pytest.fixture
def scene(monkeypatch):
    scene = Scene(monkeypatch)
    yield scene
    scene.stage.front.close()


def test_an_event_costs_one_message_and_the_next_probe_brings_the_last_confirmation(scene):
    scene.start()
    for _ in range(4):
        scene.publish(then_wait=0.6)
    assert Counter(it.WhichOneof("kind") for it in scene.messages) == {"delivery": 4}
    assert scene.confirmed() == [1, 2, 3]
    assert [it.records for it in scene.do(scene.bus.lag("g"))] == [0], "the last ack is stored all the same"
    scene.sim.run_for(PROBE_S / 2)
    assert scene.confirmed() == [1, 2, 3, 4]
    assert len(scene.messages) == 5


def test_a_handler_that_sends_no_probes_gets_its_confirmation_at_once(scene, monkeypatch):
    monkeypatch.setattr(LeaseClock, "set_timeout", lambda *_: None)
    scene.start()
    scene.publish(then_wait=0.1)
    assert scene.confirmed() == [1]


def test_a_handler_whose_probes_end_gets_its_confirmation_with_the_heartbeat(scene, monkeypatch):
    scene.start()
    monkeypatch.setattr(LeaseClock, "is_asking", property(lambda _: True, lambda *_: None), raising=False)
    scene.publish(then_wait=2 * PROBE_S + 0.1)
    assert scene.confirmed() == [1]


@pytest.mark.parametrize("after", [0.02, 1.0])
def test_a_stopping_worker_waits_for_no_tick_and_no_probe(scene, after):
    scene.start()
    scene.publish(then_wait=0.05)
    scene.publish(then_wait=after)
    scene.process.loop.call_soon(scene.bus.stop)
    assert scene.sim.run_until(scene.running.done, 0.06)
    assert scene.confirmed()[:2] == [1, 2]


def test_a_fork_waits_for_no_later_message(scene):
    scene.start()
    scene.publish(then_wait=0.6)
    (stream,) = (member.link for member in scene.bus._session.subscriptions)
    assert scene.sim.run_until(scene.process.loop.create_task(stream.prepare_for_fork()).done, 0.05)


def test_a_leader_that_hands_over_sends_the_confirmations_first(scene):
    scene.start()
    scene.publish(then_wait=0.6)
    assert scene.confirmed() == []
    scene.do(scene.bus.transfer_leadership())
    scene.sim.run_for(0.5)
    assert scene.confirmed() == [1]


def test_a_late_answer_to_a_probe_makes_no_worker_join_again(scene):
    scene.start()
    scene.publish(then_wait=0.1, value=b"job")
    loop = scene.stage.front.processes[scene.sim.leader().node_id].loop
    loop.stop_running()
    scene.sim.run_for(35)
    loop.resume()
    scene.sim.run_for(2)
    assert [it.WhichOneof("kind") for it in scene.messages if not it.HasField("heartbeat")][:2] == [
        "delivery",
        "settled",
    ]
    assert not any(it.HasField("welcome") for it in scene.messages)
    assert scene.handled == [0]


def test_an_ack_whose_confirmation_died_with_the_leader_counts_as_no_redelivery(scene):
    scene.start()
    scene.publish(then_wait=0.6)
    scene.sim.crash(scene.sim.leader().node_id)
    scene.sim.run_for(3)
    scene.publish(then_wait=1)
    assert scene.handled == [0, 1]
    assert not scene.do(scene.bus.group("g")).redeliveries
