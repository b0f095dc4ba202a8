"""Callers of Receive call the leader, and soon leave a leader that has frozen."""

import grpc
import pytest

from holdfast.client.transport.failures import from_rpc
from holdfast.rpc.forwarding.leader_call import LeaderCall
from holdfast.v1 import bus_pb2
from tests.support.sim_callers import ReceiveStage


@pytest.fixture
def scene():
    made = ReceiveStage()
    made.begin("")
    yield made
    made.front.close()
    assert made.front.loops.errors == []


def address_of(scene, node):
    return scene.front.processes[node.node_id].address


def seconds_after_a_freeze(scene, call):
    """Freeze the leader while a call waits, publish at the next leader, and time that record's delivery."""
    scene.sim.run_for(3)
    scene.sim.pause(scene.sim.leader().node_id)
    scene.sim.run_for(2)
    scene.do(lambda bus: bus.publish("t", b"a"))
    published = scene.sim.world.now
    assert [each.record.value for each in scene.until(call)] == [b"a"]
    return scene.sim.world.now - published


def test_the_client_leaves_a_frozen_leader(scene):
    async def receive(bus):
        await bus.receive("g", wait=1)  # The client finds the leader during this call.
        return await bus.receive("g", wait=50)

    assert seconds_after_a_freeze(scene, scene.spawn(receive, scene.program())) < 2


def test_a_caller_that_retries_at_the_address_in_the_error_leaves_a_frozen_leader(scene):
    process = scene.program()
    request = bus_pb2.ReceiveRequest(group="g", wait_ms=50_000, request_id="r")

    async def receive(address):
        while True:
            call = process.channel(address).unary_unary(
                "/holdfast.v1.EventBus/Receive",
                bus_pb2.ReceiveRequest.SerializeToString,
                bus_pb2.ReceiveResponse.FromString,
            )
            try:
                return (await call(request, timeout=52)).records
            except grpc.aio.AioRpcError as failure:
                address = from_rpc(failure, address).metadata.get("leader_address", address)

    call = process.loop.create_task(receive(address_of(scene, scene.sim.followers()[0])))
    assert seconds_after_a_freeze(scene, call) < 2


def test_the_client_sends_its_calls_straight_to_the_leader(scene, monkeypatch):
    forwarded, unary = [], LeaderCall.unary

    def note(self, path, *more, **named):
        forwarded.append(path)
        return unary(self, path, *more, **named)

    async def call(bus):
        await bus.receive("g", wait=1)
        await bus.publish("t", b"a")
        monkeypatch.setattr(LeaderCall, "unary", note)
        assert await bus.settle([each.token for each in await bus.receive("g")]) == {}
        monkeypatch.undo()

    # The client prefers the same broker each time, which cannot lead both before and after an election.
    for _ in range(2):
        scene.do(call)
        scene.crash()
    assert forwarded == []
