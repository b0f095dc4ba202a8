"""A member cannot fail records faster than the log stores their failures."""

from __future__ import annotations

import pytest

from holdfast.cluster.delivery.settling import settling
from holdfast.cluster.state.limits import StateLimits
from holdfast.errors import OverloadedError
from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World, definition


@pytest.mark.parametrize("fate", ["applied", "lost", "dropped", OverloadedError("busy")])
def test_deliveries_wait_while_many_failures_are_not_stored(monkeypatch, fate):
    monkeypatch.setattr(settling, "_MOST_READY_CHARGES", 8)
    world = World({"t": 1}, StateLimits(max_settle_retries=2))
    a = Client(world, "a", definition=definition(ordering=bus_pb2.ORDERING_NONE), credits=4)
    for _ in range(40):
        world.publish("t", 0, b"")
    world.run()

    def fail_all():
        for place in list(a.handed):
            a.nack(place, bus_pb2.NACK_KIND_PARK)
            world.leader.credit(a.session, 1)

    for _ in range(20):
        fail_all()
        world.advance(0.01, running=False)
        a.pump()
    assert len(a.seen) == 12
    world.step(fate)
    for _ in range(20):
        world.settle_down()
        fail_all()
    assert len(a.seen) == len(world.retries()) == 40


def test_a_flood_of_failures_is_stored_in_short_operations():
    world = World({"t": 1})
    a = Client(world, "a", definition=definition(ordering=bus_pb2.ORDERING_NONE))
    world.publish("t", 0, *[b""] * 600)
    world.run()
    for place in list(a.handed):
        a.nack(place, bus_pb2.NACK_KIND_PARK)
    world.settle_down()
    assert [len(flow.retries) for op in world.proposed for flow in op.settle.flows] == [256, 256, 88]
