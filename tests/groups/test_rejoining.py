"""A crowd of handlers returns to a new leader, which has little time for each."""

import asyncio
import logging

import pytest

from holdfast import GroupDefinition, Record, RetryLater
from holdfast.client.handlers import starting
from holdfast.client.handlers.groups.leader_change_log import IN_TIME_SECONDS
from holdfast.cluster.delivery.group.live_groups import LiveGroups
from holdfast.cluster.delivery.log import waiting_work
from holdfast.cluster.delivery.membership.rejoin_queue import RejoinQueue
from holdfast.cluster.levels import LATEST
from holdfast.v1 import bus_pb2
from tests.support.sim_stage import OPTIONS, Stage

GROUPS = [f"g{number}" for number in range(8)]


class Scene(Stage):
    """Has a worker with a handler for each group. The rejoin queue stands still while ``is_held``."""

    def __init__(self, monkeypatch):
        super().__init__(1, LATEST)
        self.calls, self.entered, self.queue, self.is_held = [], [], None, False
        self.process = self.program()
        self.bus = self.do(self.process.client(OPTIONS).start())
        for group in GROUPS:
            self.do(self.bus.create_topic(group, partitions=2))
            self.bus.subscriber(group, group=group, ordering="partition" if group == "g3" else "key")(
                self.handle
            )
        self.worker = self.process.loop.create_task(self.bus.run(signals=False))
        self.sim.run_for(1)
        take_next, join = RejoinQueue.take_next, LiveGroups.join

        def take_unless_held(queue, now):
            self.queue = queue
            return [] if self.is_held else take_next(queue, now)

        def noted_join(live, hello, *more, **named):
            self.entered.append(hello.group)
            return join(live, hello, *more, **named)

        monkeypatch.setattr(RejoinQueue, "take_next", take_unless_held)
        monkeypatch.setattr(LiveGroups, "join", noted_join)
        for broker in self.front.processes.values():
            broker.loop.callback_s = 0.001

    async def handle(self, record: Record):
        self.calls.append(record.value)
        if record.value == b"job":
            await asyncio.sleep(3_600)
        elif record.value == b"short":
            await asyncio.sleep(3)
        elif record.value:
            raise RetryLater(float(record.value))

    @property
    def leader(self):
        return self.front.processes[self.sim.leader().node_id]

    @property
    def rejoin_queue(self):
        return self.leader.services.node.groups.current.rejoin_queue

    def do(self, call):
        return self.run(call, self.process)

    def publish(self, group, value=b""):
        async def publish():
            await self.bus.publish(group, value, key="k")

        self.do(publish())
        self.sim.run_for(0.2)

    def line_up(self):
        self.is_held, self.queue = True, None
        old = self.sim.leader()
        self.do(self.bus.transfer_leadership(next(it for it in self.sim.ids if it != old.node_id)))
        self.sim.run_for(0.6)
        assert len(self.queue) == len(GROUPS)

    def admit(self):
        self.is_held = False
        self.sim.run_for(0.5)
        assert sorted(self.entered) == GROUPS


@pytest.fixture
def scene(monkeypatch):
    made = Scene(monkeypatch)
    yield made
    assert not made.rejoin_queue._watches
    made.front.close()
    assert made.front.loops.errors == []


def test_groups_with_a_backlog_a_due_retry_or_a_new_record_go_first(scene):
    scene.publish("g0")
    scene.publish("g1", b"600")
    scene.do(scene.bus.pause_group("g2"))
    scene.publish("g2")
    scene.publish("g5", b"job")
    scene.publish("g5")
    scene.publish("g6", b"1.5")
    scene.line_up()
    scene.publish("g2")
    scene.publish("g7")
    scene.admit()
    assert sorted(scene.entered[:3]) == ["g5", "g6", "g7"]


def test_a_group_with_too_many_rows_to_read_counts_as_having_work(scene, monkeypatch):
    scene.publish("g1", b"600")
    with scene.sim.leader().store.read() as reader:
        for most, idle in [(3, ["g0", "g1"]), (2, ["g0"]), (1, [])]:
            monkeypatch.setattr(waiting_work, "MOST_ROWS", most)
            assert [each for each in GROUPS[:2] if waiting_work.idle_partitions(reader, each, 0)] == idle


def test_the_time_in_the_queue_costs_no_member_its_job(scene, caplog):
    scene.publish("g0", b"job")
    generation = scene.do(scene.bus.group("g0")).generation
    scene.line_up()
    scene.sim.run_for(6)
    scene.admit()
    assert scene.calls == [b"job"]
    assert caplog.messages == []
    assert scene.do(scene.bus.group("g0")).generation == generation


def test_the_queue_ends_with_its_term(scene):
    scene.line_up()
    # This member stays, whereas the Python client would notice the election by itself.
    stranger = scene.rejoin_queue._loop.create_task(scene.rejoin_queue.wait_for_turn("g0"))
    scene.line_up()
    assert "does not lead" in str(stranger.exception())
    scene.admit()


def test_a_backlog_drains_while_members_keep_reconnecting(scene):
    async def fill():
        await asyncio.gather(*(scene.bus.publish("g0", b"", key=str(key)) for key in range(20)))

    async def keep_reconnecting(number):
        start = bus_pb2.SubscribeStart(
            group=f"restless{number % 8}", topics=["g0"], member_id=f"m{number}", protocol=2, welcomed=True
        )
        while True:
            call = channel.stream_stream("/holdfast.v1.EventBus/Subscribe")()
            await call.write(bus_pb2.SubscribeRequest(start=start).SerializeToString())
            await call.read()
            call.cancel()

    scene.do(scene.bus.pause_group("g0"))
    scene.do(fill())
    crowd = scene.program("crowd")
    channel = crowd.channel(scene.leader.address)
    members = [crowd.loop.create_task(keep_reconnecting(number)) for number in range(40)]
    scene.sim.run_for(1)
    scene.do(scene.bus.resume_group("g0"))
    lengths = set()
    assert scene.sim.run_until(lambda: lengths.add(len(scene.queue)) or len(scene.calls) == 20, 30)
    assert min(lengths) > 0, "the queue has run empty, so the backlog had no rival"
    assert not any(each.done() for each in members)
    crowd.kill()
    scene.sim.run_for(2)


def logged(caplog):
    return [(each.levelname, each.message) for each in caplog.records if "holdfast.client" in each.name]


def test_a_worker_logs_one_plain_line_for_a_planned_change(scene, caplog):
    caplog.set_level(logging.INFO)
    scene.line_up()
    scene.admit()
    scene.sim.run_for(IN_TIME_SECONDS)
    ((level, text),) = logged(caplog)
    assert level == "INFO"
    assert text.startswith("the worker has moved to the current leader in 0.")


def test_a_worker_logs_one_plain_line_when_its_leader_stops(scene, caplog):
    caplog.set_level(logging.INFO)
    old = scene.leader
    scene.until(old.loop.create_task(old.services.close(1.0)))
    scene.sim.run_for(0.2)
    scene.sim.crash(old.node.node_id)
    scene.sim.run_for(IN_TIME_SECONDS)
    assert [level for level, _ in logged(caplog)] == ["INFO"]


@pytest.mark.parametrize(("away", "warnings"), [(4, 0), (4 + IN_TIME_SECONDS, 1)])
def test_only_a_long_wait_for_the_confirmation_of_a_lease_warns(scene, caplog, away, warnings):
    scene.publish("g3", b"short")
    scene.publish("g3")
    scene.line_up()
    scene.sim.run_for(away)
    scene.admit()
    assert scene.calls == [b"short", b""]
    assert caplog.text.count("is not begun until the leader confirms") == warnings


def test_a_return_repeats_no_check_of_an_unchanged_group(scene, monkeypatch):
    checked = []
    monkeypatch.setattr(
        starting, "filter_warnings", lambda it, _, ends: checked.append(it.options.group) or []
    )
    scene.do(scene.bus.put_group("g1", GroupDefinition(topics="g1", ordering="key", ack_timeout=77)))
    scene.line_up()
    scene.admit()
    assert checked == ["g1"]


def test_a_handler_that_is_not_back_in_time_warns(scene, caplog):
    caplog.set_level(logging.INFO)
    scene.line_up()
    scene.sim.run_for(IN_TIME_SECONDS)
    scene.admit()
    assert [level for level, _ in logged(caplog)] == ["WARNING"] * len(GROUPS) + ["INFO"] * len(GROUPS)
