"""A broker misses the rise from the first feature level, and a member that was added later becomes leader."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim.cluster import SimCall, SimCluster
from holdfast.cluster.levels import FIRST
from holdfast.cluster.raft.membership.greeting import STRANGER
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.v1 import peer_pb2

from .members_kit import add, configuration, remove, votes

#: A rise to this level waits for a command, so that a test can choose its moment.
WAITING = LOWEST_SERVED - 1


def upgraded(level):
    """Return a cluster at the first level whose brokers all support `level`."""
    cluster = SimCluster(3, settings=EngineSettings(max_level=FIRST), spares=2)
    cluster.elect()
    assert cluster.publish(b"old").ok
    cluster.settle()
    cluster.nodes["n4"].max_level = cluster.nodes["n5"].max_level = level
    for node_id in ("n1", "n2", "n3"):
        cluster.crash(node_id)
        cluster.nodes[node_id].max_level = level
        cluster.start(node_id)
        cluster.run_for(3)
    assert configuration(cluster.elect()).level == FIRST
    return cluster


def grow_without_one(cluster, level):
    """Raise the level, add n4 and n5, and let n4 lead; return the broker that heard nothing of this."""
    late = next(node for node in cluster.members if node is not cluster.leader())
    for other in cluster.nodes.values():
        if other is not late:
            cluster.network.cut(other.node_id, late.node_id, notice_after=None)
    rise = SimCall(b"", cluster.leader().node_id, cluster.world.now)
    cluster.leader().engine.raise_level((), rise, cluster.world.now + 1)
    assert cluster.run_until(lambda: rise.ok)
    add(cluster, "n4", "n5")
    assert cluster.run_until(lambda: "n4" in configuration(cluster.nodes["n4"]).voters)
    cluster.leader().engine.hand_over("n4", 1)
    assert cluster.run_until(lambda: cluster.leader() is cluster.nodes["n4"])
    cluster.run_for(1)
    assert configuration(late).level == FIRST
    return late


@pytest.mark.parametrize("level", [2, WAITING])
@pytest.mark.parametrize("old_links", [False, True])
def test_a_broker_that_missed_the_rise_follows_a_leader_that_was_added_later(level, old_links):
    cluster = upgraded(level)
    late = grow_without_one(cluster, level)
    cluster.network.heal_all()
    if not old_links:
        cluster.restart(late.node_id)
    call = cluster.publish(b"new")
    assert cluster.run_until(lambda: late.engine.core.applied_index >= call.done.index)
    assert cluster.leader() is cluster.nodes["n4"]


def test_a_late_broker_needs_an_empty_directory_if_all_its_members_were_removed():
    cluster = upgraded(WAITING)
    late = grow_without_one(cluster, WAITING)
    for node_id in cluster.founders:
        if node_id != late.node_id:
            remove(cluster, node_id)
            cluster.crash(node_id)
    cluster.network.heal_all()
    cluster.restart(late.node_id)
    cluster.run_for(5)
    assert configuration(late).level == FIRST
    refusal = late.engine.core.greeting.refusal(cluster.nodes["n4"].engine.core.greeting.hello(), 1)
    assert f"treat {late.node_id} as a broker with a lost disk" in refusal.message

    cluster.wipe(late.node_id)
    cluster.start(late.node_id)
    assert cluster.run_until(lambda: configuration(late).level == WAITING)
    assert votes(cluster, late.node_id, "n4", "n5")


@pytest.mark.parametrize("history", [b"h" * 16, b""])
def test_a_broker_of_another_cluster_is_refused_and_ends_no_link(history):
    cluster = upgraded(WAITING)
    # This member's first configuration is not committed, so it shows no id yet.
    cluster.nodes["n1"].engine.core.followers["n2"].hello.configuration_index = 6
    foreign = peer_pb2.Hello(
        node_id="x", software_version="2.0.0", max_level=WAITING, history=history, configuration_index=1000
    )
    links = [cluster.network.connection("n1", other) for other in ("n2", "n3")]
    for _ in range(6):
        assert cluster.nodes["n1"].engine.core.greeting.refusal(foreign, 1).reason == STRANGER
        cluster.run_for(0.5)
    assert [cluster.network.connection("n1", other) for other in ("n2", "n3")] == links


def test_an_undecided_rise_does_not_let_a_broker_with_a_lost_disk_vote(monkeypatch):
    cluster = SimCluster(5, settings=EngineSettings(max_level=FIRST))
    cluster.elect()
    assert cluster.publish(b"kept").ok
    for node_id in cluster.founders:
        cluster.install(node_id, WAITING)
    cluster.run_for(2.0)
    deposed = cluster.elect()
    old = deposed.node_id
    # A released leader also sends an uncommitted configuration to a directory that it does not name.
    monkeypatch.setattr(deposed.engine.core.departures, "withholds_entries", lambda _: False)
    cluster.network.taps.append(lambda sender, receiver, frame: None if old in (sender, receiver) else frame)
    deposed.engine.raise_level((), SimCall(b"", old, cluster.world.now), cluster.world.now + 1)
    assert cluster.run_until(
        lambda: cluster.leader() is not deposed and cluster.leader().engine.core.ready_to_read
    )
    cluster.run_for(0.02)
    new = cluster.leader().node_id
    lagging, lost, other = (node_id for node_id in cluster.founders if node_id not in (old, new))
    cluster.network.partition([old], [lagging], [new, lost, other], notice_after=0.0)
    cluster.network.taps.pop()
    assert cluster.publish(b"acknowledged", new).ok

    # The empty broker gets the rise from the deposed leader, and then meets a candidate without the record.
    cluster.wipe(lost)
    cluster.network.partition([old, lost], [lagging], [new, other], notice_after=0.0)
    empty = cluster.start(lost)
    assert cluster.run_until(lambda: configuration(empty).level > FIRST)
    cluster.run_for(0.02)
    cluster.network.partition([old, lost, lagging], [new, other], notice_after=0.0)
    cluster.run_for(3.0)
    cluster.network.heal_all()
    cluster.run_for(5.0)
    assert [node.values() for node in cluster.nodes.values()] == [[b"kept", b"acknowledged"]] * 5
