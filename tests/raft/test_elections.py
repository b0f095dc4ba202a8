"""Who leads, when, and who must not disturb."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim import SimCluster
from holdfast.chaos.sim.cluster import SimCall
from holdfast.cluster import events
from holdfast.cluster.commands import encode_op
from holdfast.cluster.results import Role
from holdfast.cluster.state.machine import StateMachine
from holdfast.v1 import log_pb2


@pytest.mark.parametrize("seed", range(20))
def test_killed_leader_is_replaced_fast(seed: int) -> None:
    sim = SimCluster(3, seed=seed)
    leader = sim.elect()
    sim.run_for(0.3)
    sim.crash(leader.node_id)
    at = sim.world.now
    node = next(n for n in sim.ids if n != leader.node_id)
    # The first may have been on its way to the dead leader: its outcome is unknown, and said so at once.
    while not sim.publish(b"after", node).ok:
        pass
    assert sim.world.now - at < 0.15


@pytest.mark.parametrize("seed", range(5))
def test_silent_leader_is_replaced_after_the_timeout(seed: int) -> None:
    sim = SimCluster(3, seed=seed)
    leader = sim.elect()
    sim.run_for(0.3)
    sim.pause(leader.node_id)
    at = sim.world.now
    sim.elect()
    assert 0.35 < sim.world.now - at < 2.0
    sim.resume(leader.node_id)
    sim.settle()
    assert leader.engine is not None
    assert not leader.engine.core.leading


def test_rejoining_node_does_not_disturb() -> None:
    sim = SimCluster(3, seed=3)
    leader = sim.elect()
    assert leader.engine is not None
    term = leader.engine.core.term
    follower = sim.followers()[0]
    sim.network.partition([follower.node_id], [n for n in sim.ids if n != follower.node_id])
    sim.run_for(10.0)
    sim.network.heal_all()
    sim.run_for(2.0)
    assert sim.leader() is leader
    assert leader.engine.core.term == term


def test_follower_that_lost_only_its_link_to_the_leader_does_not_disturb() -> None:
    sim = SimCluster(3, seed=4)
    leader = sim.elect()
    assert leader.engine is not None
    term = leader.engine.core.term
    follower = sim.followers()[0]
    sim.network.cut(leader.node_id, follower.node_id, notice_after=0.0)
    sim.run_for(5.0)
    assert sim.leader() is leader
    assert leader.engine.core.term == term
    sim.network.heal_all()
    sim.settle()


def test_status_names_no_leader_while_the_leader_is_silent() -> None:
    sim = SimCluster(3, seed=6)
    leader = sim.elect()
    alone, other = sim.followers()
    assert alone.engine is not None
    assert other.engine is not None
    sim.network.cut(leader.node_id, alone.node_id)
    sim.run_for(3.0)
    assert alone.engine.status().leader_id is None
    assert other.engine.status().leader_id == leader.node_id
    sim.network.heal(leader.node_id, alone.node_id)
    sim.run_for(1.0)
    assert sim.leader() is leader
    assert alone.engine.status().leader_id == leader.node_id


def test_isolated_leader_steps_down() -> None:
    sim = SimCluster(3, seed=5)
    leader = sim.elect()
    others = [n for n in sim.ids if n != leader.node_id]
    sim.network.partition([leader.node_id], others, notice_after=None)
    sim.run_for(1.6)
    assert leader.engine is not None
    assert leader.engine.status().role is Role.FOLLOWER


def test_leadership_can_be_handed_over() -> None:
    sim = SimCluster(3, seed=6)
    leader = sim.elect()
    assert leader.engine is not None
    for i in range(5):
        sim.publish(b"%d" % i)
    sim.settle()
    at = sim.world.now
    target = leader.engine.core.transfer_leadership()
    assert target is not None
    assert sim.run_until(lambda: sim.nodes[target].engine.core.ready_to_read, 1.0)  # type: ignore[union-attr]
    assert sim.world.now - at < 0.1
    sim.publish(b"onwards")
    sim.settle()
    sim.check_nothing_lost()


def test_single_node_leads_at_once_and_recovers() -> None:
    sim = SimCluster(1, seed=7)
    sim.elect(limit=0.1)
    for i in range(10):
        assert sim.publish(b"%d" % i).ok
    sim.restart("n1")
    sim.elect(limit=0.1)
    assert sim.publish(b"more").ok
    sim.settle()
    sim.check_nothing_lost()
    assert len(sim.nodes["n1"].values()) == 11


def test_events_tell_the_story() -> None:
    sim = SimCluster(3, seed=8)
    leader = sim.elect()
    kinds = {type(event) for event in leader.events}
    assert {events.ElectionStarted, events.RoleChanged, events.LeaderChanged, events.PeerLinkChanged} <= kinds
    sim.publish(b"x")
    assert any(isinstance(e, events.TurnCompleted) and e.appended_entries for e in leader.events)


def standing_still(seconds: float) -> tuple[SimCluster, str]:
    """A cluster whose leader has announced a pause, and begun it."""
    sim = SimCluster(3, seed=1)
    leader = sim.elect()
    sim.run_for(0.3)
    leader.engine.stand_still(lambda: sim.pause(leader.node_id), seconds)
    assert sim.run_until(lambda: leader.paused)
    return sim, leader.node_id


def test_an_announced_pause_causes_no_election() -> None:
    sim, leader = standing_still(3.0)
    term = sim.nodes[leader].engine.core.term
    sim.run_for(3.0)
    sim.resume(leader)
    assert sim.publish(b"after", leader).ok
    assert {node.engine.core.term for node in sim.nodes.values()} == {term}


@pytest.mark.parametrize(
    ("kind", "slow"),
    [
        ("seek_group", "leader"),
        ("delete_group", "leader"),
        ("put_group", "leader"),
        ("delete_group", "leader's write"),
        ("delete_group", "followers"),
    ],
)
def test_a_long_move_of_a_group_in_many_partitions_causes_no_election(
    monkeypatch, kind: str, slow: str
) -> None:
    sim = SimCluster(3, seed=1, machine=StateMachine)
    leader = sim.elect()
    term = leader.engine.core.term

    def submit(op: dict) -> log_pb2.OpResult:
        call = SimCall(b"", leader.node_id, sim.world.now)
        leader.engine.propose(encode_op(log_pb2.Op(**op)), call, sim.world.now + 10)
        assert sim.run_until(lambda: call.done is not None)
        assert not call.done.result.HasField("error")
        return call.done.result

    names = ["a", "b", "c", "d"]
    made = [submit({"create_topic": {"name": name, "partitions": 1_024}}).topic for name in names]
    flows = [{"topic_id": topic.id, "partition": number} for topic in made for number in range(1_024)]
    submit({"put_group": {"group": "g", "definition": {"topics": names}}})
    core, followers = leader.engine.core, [name for name in sim.ids if name != leader.node_id]
    sim.settle()
    applied, show, apply = core.journal.applied_index, core.show_store, core.machine.apply

    def stall(seconds: float, *names: str) -> None:
        for name in names:
            sim.pause(name)
        sim.run_for(seconds)
        for name in names:
            sim.resume(name)

    def apply_slowly(*entry):
        stall(1.2 if slow == "leader" else 0.1, leader.node_id)
        return apply(*entry)

    def show_slowly():
        if core.journal.applied_index > applied:
            stall(1.2, leader.node_id)
        show()

    monkeypatch.setattr(core.machine, "apply", apply_slowly)
    if slow == "leader's write":
        monkeypatch.setattr(core, "show_store", show_slowly)
    ops = {
        "seek_group": {"group": "g", "flows": flows},
        "delete_group": {"group": "g"},
        "put_group": {"group": "h", "definition": {"topics": names}, "starts": flows},
    }
    submit({kind: ops[kind]})
    monkeypatch.undo()
    if slow == "followers":
        sim.run_for(0.1)
        stall(1.8, *followers)
    assert leader.engine.core.leading
    sim.run_for(2.0)
    assert {node.engine.core.term for node in sim.nodes.values()} == {term}
    stall(1.8, *followers)
    assert not core.leading, "the leader's patience has ended"


@pytest.mark.parametrize(("then", "within"), [("dies", 0.15), ("hangs later", 2.0), ("hangs", 7.0)])
def test_a_leader_that_announced_a_pause_is_replaced_all_the_same(then: str, within: float) -> None:
    sim, leader = standing_still(3600.0)
    sim.run_for(0.1)
    if then == "dies":
        sim.crash(leader)
    elif then == "hangs later":
        sim.resume(leader)
        sim.run_for(0.1)
        sim.pause(leader)
    assert sim.elect(within).node_id != leader


@pytest.mark.parametrize("drains", [True, False])
def test_a_pause_waits_a_while_until_its_announcement_can_leave(monkeypatch, drains: bool) -> None:
    sim = SimCluster(3, seed=1)
    leader = sim.elect()
    done = []
    monkeypatch.setattr(type(leader.transport), "backlog", lambda *_: 1)
    leader.engine.stand_still(lambda: done.append(True), 1.0)
    sim.run_for(1.0)
    assert not done
    if drains:
        monkeypatch.undo()
    sim.run_for(0.1 if drains else 4.1)
    assert done == [True]
