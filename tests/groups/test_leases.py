"""Leases through pauses of a member and changes of leader, on three brokers in virtual time."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest

from holdfast import GroupDefinition
from holdfast.client.consuming.credits import Credits
from holdfast.client.consuming.group_stream import GroupStream
from holdfast.client.consuming.member_core import MemberCore
from holdfast.client.consuming.membership import Membership
from holdfast.errors import InternalError, UnavailableError
from holdfast.rpc.services.consume.receive_tokens import decode
from holdfast.v1 import bus_pb2
from tests.support.sim_callers import OPTIONS, TopicStage


class TenRecords(TopicStage):
    """Has ten records of one key in the topic ``t``."""

    def __init__(self):
        super().__init__()
        self.do(lambda bus: bus.publish_many("t", range(10), ["k"] * 10))

    def member(self, style, name, ack_timeout=5, ordering=None):
        """Start a member that needs a second for a record; return its loop and the records that it begins."""
        begun, options = [], {"ack_timeout": ack_timeout} | ({"ordering": ordering} if ordering else {})

        async def handle(number: int) -> None:
            begun.append(number)
            await asyncio.sleep(1)

        async def story(bus):
            if style == "handler":
                bus.subscriber("t", group="g", **options)(handle)
                await bus.run(signals=False)
            member = bus.join("g", GroupDefinition(topics="t", **options))
            records = aiter(member)
            while True:
                record = (await member.take(1))[0] if style == "take" else await anext(records)
                await handle(record.offset)
                record.ack()

        process = self.program(name)
        self.spawn(story, process)
        return process.loop, begun

    def end_streams(self, error):
        broker = self.front.processes[self.sim.leader().node_id]
        broker.loop.call_soon(broker.services.node.groups.current.live.groups["g"].admission.close, error)

    def freeze(self, node_id):
        self.sim.pause(node_id)
        self.front.pause(node_id)

    def call(self, name, request, kind):
        async def work():
            channel = self.admin.channel(self.front.processes[self.sim.leader().node_id].address)
            path = f"/holdfast.v1.EventBus/{name}"
            return await channel.unary_unary(path, type(request).SerializeToString, kind.FromString)(request)

        return self.run(work(), self.admin, 90)

    def receive(self, seconds, **fields):
        request = bus_pb2.ReceiveRequest(group="g", max_records=2, wait_ms=seconds * 1000, **fields)
        return self.call("Receive", request, bus_pb2.ReceiveResponse).records

    def settle(self, **fields):
        response = self.call("Settle", bus_pb2.SettleRequest(**fields), bus_pb2.SettleResponse)
        return [each.error.reason for each in response.refused]


@pytest.fixture
def scene():
    made = TenRecords()
    yield made
    made.front.close()
    assert made.front.loops.errors == []


@pytest.mark.parametrize("style", ["handler", "iterate", "take"])
def test_a_thawed_member_begins_nothing_that_another_has_handled(scene, style):
    loop, begun = scene.member(style, "a")
    assert scene.sim.run_until(lambda: begun == [0, 1], 10)
    loop.stop_running()
    # The simulated network has no keepalive, which would end the frozen member's stream.
    scene.end_streams(UnavailableError("keepalive"))
    _, others = scene.member(style, "b")
    assert scene.sim.run_until(lambda: 9 in others, 60)
    scene.sim.run_for(2)
    loop.resume()
    scene.sim.run_for(5)
    assert begun == [0, 1]


def test_a_thawed_member_whose_stream_has_lasted_begins_nothing_that_another_has_handled(scene):
    """Without order, no new assignment tells the member that the leader has taken its records back."""
    loop, begun = scene.member("iterate", "a", ordering="none")
    assert scene.sim.run_until(lambda: begun == [0, 1], 10)
    loop.stop_running()
    _, others = scene.member("iterate", "b", ordering="none")
    assert scene.sim.run_until(lambda: 3 in others, 10)
    loop.resume()
    scene.sim.run_for(4)
    assert not set(begun[2:]) & set(others)


@pytest.mark.parametrize("style", ["handler", "iterate", "take"])
@pytest.mark.parametrize(("ack_timeout", "pause"), [(5, 7), (60, 16)])
def test_a_lone_member_continues_in_order_after_a_freeze(scene, style, ack_timeout, pause):
    loop, begun = scene.member(style, "a", ack_timeout)
    assert scene.sim.run_until(lambda: begun == [0, 1], 10)
    loop.stop_running()
    scene.sim.run_for(pause)
    loop.resume()
    scene.sim.run_for(12)
    assert begun == list(range(10))


@pytest.mark.parametrize("style", ["handler", "iterate", "take"])
@pytest.mark.parametrize("missed", ["election", "end of its stream"])
def test_a_short_pause_is_enough_to_lose_records(scene, style, missed):
    loop, begun = scene.member(style, "a", 60)
    assert scene.sim.run_until(lambda: begun == [0, 1], 10)
    loop.stop_running()
    if missed == "election":
        scene.freeze(scene.sim.leader().node_id)
    else:
        scene.end_streams(UnavailableError("a proxy has restarted"))
    _, others = scene.member(style, "b", 60)
    assert scene.sim.run_until(lambda: 3 in others, 10)
    loop.resume()
    scene.sim.run_for(10)
    assert not set(begun[2:]) & set(others)


def test_a_worker_that_cannot_join_again_stops_before_others_get_its_records(scene, monkeypatch):
    _, begun = scene.member("handler", "a", 60)
    assert scene.sim.run_until(lambda: begun == [0, 1], 10)
    serve = GroupStream._serve

    async def serve_late(*given):
        await asyncio.sleep(6)
        await serve(*given)

    monkeypatch.setattr(GroupStream, "_serve", serve_late)
    scene.end_streams(UnavailableError("a proxy is down"))
    scene.sim.run_for(5)
    assert begun == [0, 1, 2]
    assert scene.sim.run_until(lambda: 9 in begun, 15)


def test_a_worker_whose_loop_is_always_blocked_goes_on_without_releases(scene, monkeypatch):
    monkeypatch.setattr(Membership, "release", None)
    loop, begun = scene.member("handler", "a", 60)
    assert scene.sim.run_until(lambda: begun == [0, 1], 10)
    for _ in range(40):
        loop.stop_running()
        scene.sim.run_for(1.5)
        loop.resume()
        turned = loop.create_task(asyncio.sleep(0))
        assert scene.sim.run_until(turned.done, 1)
    assert begun == list(range(10))


@pytest.mark.parametrize("style", ["handler", "iterate", "take"])
def test_a_member_begins_no_record_after_the_longest_lease(scene, style):
    scene.do(lambda bus: bus.create_topic("u", partitions=1))
    definition, held = GroupDefinition(topics="u", ordering="none"), []

    async def handle(number: int) -> None:
        broker = scene.front.processes[scene.sim.leader().node_id]
        (partition,) = broker.services.node.groups.current.live.groups["g"].state.partitions
        held.append(partition.flow.leases.at(number) is not None)
        await asyncio.sleep(2)

    async def story(bus):
        if style == "handler":
            bus.subscriber("u", group="g", ordering="none", concurrency=1, prefetch=10)(handle)
            await bus.run(signals=False)
        member = bus.join("g", definition, max_in_flight=10)
        records = aiter(member)
        while True:
            record = (await member.take(1))[0] if style == "take" else await anext(records)
            await handle(record.offset)
            record.ack()

    scene.spawn(story, scene.program())
    scene.sim.run_for(1)
    scene.do(lambda bus: bus.put_group("g", replace(definition, max_lease=5)))
    scene.do(lambda bus: bus.publish_many("u", range(10)))
    scene.sim.run_for(1)
    # Otherwise the member would learn of its loss from the next delivery of the same records.
    with patch.object(MemberCore, "_take"), patch.object(Credits, "grant", return_value=0):
        scene.sim.run_for(10)
    assert held == [True] * 3


@pytest.mark.parametrize("fault", ["frozen", "killed"])
def test_an_election_does_not_pause_a_worker(scene, fault):
    _, begun = scene.member("handler", "a")
    assert scene.sim.run_until(lambda: begun == [0, 1], 10)
    leader = scene.sim.leader()
    if fault == "frozen":
        scene.freeze(leader.node_id)
    else:
        scene.sim.crash(leader.node_id)
        scene.front.crashed(leader)
    scene.sim.run_for(8.05)
    assert begun == list(range(10))


def test_a_worker_joins_again_after_an_internal_error(scene, caplog):
    _, begun = scene.member("handler", "a")
    assert scene.sim.run_until(lambda: begun == [0, 1], 10)
    scene.end_streams(InternalError("a bug"))
    scene.sim.run_for(10)
    assert begun == list(range(10))
    assert "it joins again: a bug" in caplog.text


def test_a_following_replay_leaves_a_frozen_leader_soon_after_the_election(scene):
    leader, process, seen = scene.sim.leader().node_id, scene.program(), []

    async def follow():
        async with process.client(OPTIONS, endpoints=[scene.front.processes[leader].address]) as bus:
            async for record in bus.replay("t", follow=True):
                seen.append(record.offset)

    process.loop.create_task(follow())
    assert scene.sim.run_until(lambda: len(seen) == 10, 5)
    scene.freeze(leader)
    scene.spawn(lambda bus: bus.publish("t", 10), scene.admin)
    scene.sim.run_for(6)
    assert seen == list(range(11))


@pytest.mark.parametrize("ordering", [bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_PARTITION])
@pytest.mark.parametrize("then", ["ack", "nack", "release", "extend", "silence"])
def test_a_lease_that_was_stored_as_a_parked_record_still_counts(scene, ordering, then):
    """Leaders below feature level 7 stored such rows before they handed over."""
    held = scene.receive(1, definition={"topics": ["t"], "ordering": ordering, "ack_timeout_ms": 20_000})
    token, attempt = held[0].token, held[0].record.attempts
    park = {"kind": bus_pb2.NACK_KIND_PARK, "delay_ms": 20_000}
    for each in reversed(held):
        note = decode(each.token).handled.note
        assert scene.settle(nacks=[park | {"token": each.token, "error": note}]) == []
    scene.do(lambda bus: bus.transfer_leadership())
    assert not scene.receive(3)
    if then == "ack":
        assert scene.settle(acks=[each.token for each in held]) == []
        assert scene.receive(1)[0].record.offset == len(held)
        return
    if then == "extend":
        assert scene.settle(extensions=[{"token": token, "by_ms": 22_000}]) == []
        assert not scene.receive(21)
    elif then == "silence":
        assert not scene.receive(15)
    else:
        kind = bus_pb2.NACK_KIND_RETRY if then == "nack" else bus_pb2.NACK_KIND_RELEASE
        assert scene.settle(nacks=[{"token": token, "kind": kind}]) == []
    again = scene.receive(3)[0].record
    assert (again.offset, again.attempts) == (0, attempt + (then == "nack"))
    assert scene.settle(nacks=[{"token": token}]) == ["LEASE_EXPIRED"]


@pytest.mark.parametrize(
    ("when", "by", "longest", "lasts"), [("before", 9, 0, 9), ("after", 1, 0, 5), ("after", 60, 8, 8)]
)
def test_an_extension_means_the_same_around_a_planned_change_of_leader(scene, when, by, longest, lasts):
    definition = {"topics": ["t"], "ack_timeout_ms": 5_000, "max_lease_ms": longest * 1000}
    definition["retry"] = {"initial_ms": 1}  # The record's return must show when its lease has ended.
    extensions = [{"token": scene.receive(1, definition=definition)[0].token, "by_ms": by * 1000}]
    assert scene.settle(extensions=extensions if when == "before" else []) == []
    scene.do(lambda bus: bus.transfer_leadership())
    assert scene.settle(extensions=extensions if when == "after" else []) == []
    assert not scene.receive(lasts - 1)
    assert scene.receive(2)[0].record.offset == 0
