"""Changes of members beside brokers that are frozen or slow, while their links stay open."""

import pytest

from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings

from .members_kit import add, born, configuration, remove, votes

TODAY = EngineSettings(max_level=LATEST)


@pytest.mark.parametrize("removes_leader", [False, True])
def test_a_removal_that_needs_a_frozen_voter_is_refused(removes_leader):
    cluster = born(3, settings=TODAY)
    leader, (frozen, other) = cluster.leader(), cluster.followers()
    leaving = (leader if removes_leader else other).node_id
    cluster.pause(frozen.node_id)
    cluster.run_for(1.5)
    assert [peer.node_id for peer in leader.engine.status().peers if peer.silent] == [frozen.node_id]
    refused = cluster.reconfigure(lambda old: old.without(leaving))
    assert f"{frozen.node_id} cannot be reached" in str(refused.error)
    assert cluster.publish(b"still served").ok
    remove(cluster, frozen.node_id)


@pytest.mark.parametrize("is_frozen", [False, True])
def test_a_new_leader_waits_to_learn_whether_a_voter_is_up(is_frozen):
    cluster = born(3, settings=TODAY)
    former, (late, leader) = cluster.leader(), cluster.followers()
    if is_frozen:
        cluster.pause(late.node_id)
    cluster.network.slow_down(leader.node_id, late.node_id, (0.1, 0.1))
    former.engine.hand_over(leader.node_id, 1.0)
    assert cluster.run_until(lambda: cluster.leader() is leader)
    assert cluster.reconfigure(lambda old: old.without(former.node_id)).ok != is_frozen
    assert cluster.publish(b"still served").ok


def test_a_learner_that_lacks_few_but_large_entries_delays_no_publish():
    cluster = born(1, spares=2, settings=EngineSettings(max_level=LATEST, message_bytes=20_000))
    leader = cluster.leader()

    def publish():
        return cluster.publish(b"%d" % len(cluster.calls) + bytes(12_500), "n1", timeout=1.0)

    for _ in range(100):
        assert publish().ok
    cluster.network.bandwidth = 200_000
    add(cluster, "n2", "n3")
    for _ in range(200):
        assert publish().ok
        cluster.run_for(0.125)
    assert len(configuration(leader).voters) == 3


def test_a_frozen_learner_gets_no_vote_although_it_lacks_nothing():
    cluster = born(3, spares=2, settings=TODAY)
    add(cluster, "n4")
    cluster.network.slow_down(cluster.leader().node_id, "n5", (1.0, 1.0))
    add(cluster, "n5")
    cluster.run_for(0.2)
    cluster.pause("n4")
    cluster.run_for(10)
    assert len(configuration(cluster.leader()).voters) == 3
    cluster.network.slow_down(cluster.leader().node_id, "n5", None)
    cluster.resume("n4")
    assert votes(cluster, *cluster.ids)
