"""A late, repeated or contradictory outcome never harms the records that another caller holds."""

import asyncio
from dataclasses import replace

import pytest

from holdfast import Nack
from holdfast.rpc.services.consume.receiver import Receiver
from tests.support.sim_callers import ReceiveStage


@pytest.fixture
def scene():
    made = ReceiveStage()
    yield made
    made.front.close()
    assert made.front.loops.errors == []


@pytest.mark.parametrize("how", ["repeated", "late"])
def test_a_stale_nack_leaves_the_partition_with_its_present_caller(scene, how):
    scene.begin("a0 a1 a2 a3", "partition")
    stale = Nack(scene.receive(1)["a0"])
    if how == "repeated":
        assert scene.settle(nacks=[stale]) == {}
    assert scene.settle(scene.receive(1, wait=30)["a0"]) == {}
    held = scene.receive(wait=1)
    assert list(held) == ["a1", "a2", "a3"]

    assert scene.settle(nacks=[stale]) == {stale.token: "LEASE_EXPIRED"}
    assert scene.receive(wait=1) == {}
    assert scene.settle(*held.values()) == {}


def test_a_nack_that_becomes_stale_during_its_own_call_ends_no_lease(scene, monkeypatch):
    """One Settle names two receivers. The second serves a new caller while the first waits for the log."""
    scene.do(lambda bus: bus.create_topic("u", partitions=1))
    scene.begin("a0", "partition")
    scene.do(lambda bus: bus.put_group("g", replace(scene.definition, topics=["t", "u"])))
    scene.do(lambda bus: bus.publish_many("u", ["b0"]))
    first = scene.receive(1, wait=5) | scene.receive(1, wait=5)
    assert scene.settle(first["b0"]) == {}
    settle, goes_on = Receiver.settle, []

    async def settle_slowly(receiver, items):
        refused = await settle(receiver, items)
        while not goes_on:
            await asyncio.sleep(0.01)
        return refused

    monkeypatch.setattr(Receiver, "settle", settle_slowly)
    nacks = [Nack(first["a0"], delay=60), Nack(first["b0"])]
    call = scene.spawn(lambda bus: bus.settle(nacks=nacks), scene.admin)
    scene.sim.run_for(0.05)
    scene.do(lambda bus: bus.publish_many("u", ["b1", "b2"]))
    assert list(scene.receive(wait=1)) == ["b1", "b2"]
    goes_on.append(True)
    assert list(scene.until(call)) == [first["b0"]]
    assert scene.receive(wait=1) == {}


@pytest.mark.parametrize("ordering", ["key", "none", "partition"])
@pytest.mark.parametrize("is_carried", [False, True])
def test_a_nack_overrules_the_ack_of_the_same_token(scene, ordering, is_carried):
    scene.begin("a0 b0", ordering)
    held = scene.receive()
    outcomes = {"nacks": [Nack(held["b0"])]}
    if is_carried:
        scene.receive(wait=1, acks=held.values(), **outcomes)
        assert scene.last.refused == {}
    else:
        assert scene.settle(*held.values(), **outcomes) == {}
        scene.receive(wait=1)
    assert [(each.record.value, each.record.attempt) for each in scene.last] == [(b"b0", 2)]
