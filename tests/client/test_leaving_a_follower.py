"""A member uses a follower's pipe only while it must, and its move repeats and loses nothing."""

import asyncio
import logging
from dataclasses import replace

import pytest

from holdfast import GroupDefinition, Record
from holdfast.client.consuming.group_stream import GroupStream
from holdfast.client.transport.endpoint import Endpoint
from holdfast.cluster.levels import LATEST
from holdfast.errors import UnavailableError
from tests.support.sim_stage import OPTIONS, Stage


class Scene(Stage):
    """Has one worker, and notes its calls and the broker of each of its streams."""

    def __init__(self):
        super().__init__(1, LATEST)
        self.leader = self.front.processes[self.sim.leader().node_id].address
        self.follower = next(each for each in self.front.endpoints if each != self.leader)
        self.calls, self.streams, self.publisher = [], [], self.program("publisher")
        self.bus = self.run(self.publisher.client(OPTIONS).start(), self.publisher)
        self.run(self.bus.create_topic("t", partitions=2), self.publisher)

    def work(self, story, options=OPTIONS, endpoints=()):
        process = self.program("worker")

        async def main():
            async with process.client(options, endpoints=endpoints) as bus:
                await story(bus)

        self.worker = process.loop.create_task(main())
        self.sim.run_for(3)

    def work_through_a_follower(self, story):
        self.front.clients.cut("worker", self.leader, "refused")
        self.work(story)
        assert len(self.streams) == 1
        assert self.leader not in self.streams
        self.front.clients.heal_all()

    def handler(self, seconds=0.0, groups=("g",), **options):
        async def handle(record: Record):
            self.calls.append(int(record.value))
            await asyncio.sleep(seconds)

        async def story(bus):
            for group in groups:
                await bus.put_group(group, GroupDefinition(topics="t", **options))
                bus.subscriber("t", group=group, concurrency=2, **options)(handle)
            await bus.run(signals=False)

        return story

    def publish(self, count, gap):
        async def publish():
            for number in range(count):
                await self.bus.publish("t", b"%d" % number, key=str(number % 7))
                await asyncio.sleep(gap)

        self.run(publish(), self.publisher)


@pytest.fixture
def scene(monkeypatch):
    made, subscribe = Scene(), Endpoint.subscribe
    monkeypatch.setattr(Endpoint, "subscribe", lambda it: made.streams.append(it.address) or subscribe(it))
    yield made
    assert not made.worker.done()
    made.front.close()
    assert made.front.loops.errors == []


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
def test_a_busy_handler_moves_to_the_leader_and_repeats_no_call(scene, ordering, semantics, caplog):
    scene.work_through_a_follower(scene.handler(0.5, ordering=ordering, semantics=semantics))
    scene.publish(24, gap=0.2)
    assert scene.streams[1:] == [scene.leader]
    scene.sim.run_for(7)
    assert sorted(scene.calls) == list(range(24))
    assert scene.streams[1:] == [scene.leader]
    assert [each.message for each in caplog.records if each.levelno >= logging.WARNING] == []


def test_a_job_keeps_its_lease_if_the_move_takes_longer_than_a_member_may_be_away(scene, monkeypatch):
    scene.work_through_a_follower(scene.handler(60, ordering="none"))
    serve = GroupStream._serve

    async def serve_late(stream, *given):
        await asyncio.sleep(4 if stream._server else 0)
        await serve(stream, *given)

    monkeypatch.setattr(GroupStream, "_serve", serve_late)
    scene.publish(1, gap=0.1)
    beside = scene.publisher.loop.create_task(scene.handler(ordering="none")(scene.bus))
    scene.sim.run_for(9)
    assert scene.streams[1:] == [scene.leader] * 2
    assert scene.calls == [0]
    assert not beside.done()


def test_an_at_most_once_member_stays(scene):
    scene.work_through_a_follower(scene.handler(semantics="at_most_once"))
    scene.publish(6, gap=1)
    assert (len(scene.streams), scene.calls) == (1, list(range(6)))


def test_a_plain_subscriber_moves_only_when_it_holds_no_record(scene):
    async def story(bus):
        async with bus.subscribe("t", group="g", auto_ack=True) as records:
            async for record in records:
                scene.calls.append(int(record.value))
                await asyncio.sleep(6)

    scene.work_through_a_follower(story)
    scene.publish(1, gap=5)
    assert len(scene.streams) == 1
    scene.sim.run_for(6)
    assert (scene.streams[1:], scene.calls) == ([scene.leader], [0])


@pytest.mark.parametrize("obstacle", ["refused", "silent", "proxy"])
def test_a_member_that_cannot_reach_the_leader_keeps_its_stream(scene, obstacle):
    if obstacle == "proxy":
        scene.work(scene.handler(), replace(OPTIONS, discover=False), [scene.follower])
    else:
        scene.front.clients.cut("worker", scene.leader, obstacle)
        scene.work(scene.handler(), endpoints=[scene.follower])
    scene.publish(3, gap=5)
    assert (len(scene.streams), scene.calls) == (1, [0, 1, 2])


def test_a_member_keeps_its_stream_while_a_search_would_find_a_follower_again(scene, monkeypatch):
    # Behind forwarded ports, a search takes the first broker that answers.
    servers, unary, slow = scene.front.clients._servers, Endpoint.unary, ["leader:1"]
    servers |= {"leader:1": servers[scene.leader], "follower:1": servers[scene.follower]}

    async def delayed(endpoint, *given):
        await asyncio.sleep(0.05 if endpoint.address == slow[-1] else 0)
        return await unary(endpoint, *given)

    async def story(bus):
        slow.append("follower:1")
        assert (await bus._connected.leader(1)).leads
        slow.pop()
        await scene.handler()(bus)

    monkeypatch.setattr(Endpoint, "unary", delayed)
    scene.work(story, replace(OPTIONS, discover=False), ["leader:1", "follower:1"])
    scene.sim.run_for(10)
    assert scene.streams == ["follower:1"]

    # The leader wins one search, and would lose a second one after the stream has ended.
    slow.append("follower:1")
    take = GroupStream._take_destination
    monkeypatch.setattr(GroupStream, "_take_destination", lambda stream: slow.pop() and take(stream))
    scene.sim.run_for(5)
    assert scene.streams == ["follower:1", "leader:1"]


def test_an_old_failure_of_the_leader_sends_no_member_to_a_follower(scene):
    async def story(bus):
        connection = bus._connected
        for _ in range(OPTIONS.breaker_failures):
            connection.failed(connection._endpoints[scene.leader], UnavailableError("it restarts"))
        await scene.handler(groups="abcde")(bus)

    scene.work(story)
    assert scene.streams == [scene.leader] * 5
