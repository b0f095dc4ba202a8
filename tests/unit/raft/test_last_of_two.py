"""One of two voters loses its disk, and the other one does not know whether its members are committed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from holdfast.chaos.sim.cluster import SimCall, SimCluster
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.storage.journal import FIRST_BASE_INDEX

from .test_members import add, born, configuration, votes


def is_undecided(node):
    """Tell whether a node has a configuration that it does not know to be committed."""
    core = node.engine.core
    return core.journal.configuration_index > core.commit_index


def lose_disk(cluster, lost, survivor):
    """Replace one node's disk while the survivor's newest configuration, of two voters, is undecided."""
    assert cluster.run_until(lambda: len(configuration(survivor).voters) == 2 and is_undecided(survivor))
    # Neither an answer nor the news of a commit may arrive any more.
    cluster.network.taps.append(lambda *_: None)
    cluster.network.cut(lost.node_id, survivor.node_id, notice_after=0.0)
    cluster.wipe(lost.node_id)
    cluster.run_for(0.05)
    cluster.network.taps.pop()
    cluster.network.heal_all()
    assert is_undecided(survivor)
    cluster.start(lost.node_id)


def check_recovery(cluster):
    """Check that the cluster takes records again, and that both nodes get all of them."""
    cluster.run_for(3.0)
    assert cluster.leader() is not None
    assert cluster.publish(b"later").ok
    assert votes(cluster, "n1", "n2")
    cluster.settle()
    assert [node.values() for node in cluster.nodes.values()] == [[b"kept", b"later"]] * 2


def roles(cluster):
    """Return the leader and the other node."""
    leader = cluster.elect()
    return leader, next(node for node in cluster.nodes.values() if node is not leader)


@pytest.mark.parametrize("leader_survives", [False, True])
def test_a_disk_is_lost_during_the_rise_from_the_first_level(leader_survives):
    cluster = SimCluster(2, settings=EngineSettings(max_level=FIRST))
    cluster.elect()
    assert cluster.publish(b"kept").ok
    for node_id in cluster.founders:
        cluster.install(node_id, LATEST)
    cluster.run_for(2.0)
    leader, other = roles(cluster)
    leader.engine.raise_level((), SimCall(b"", leader.node_id, cluster.world.now), cluster.world.now + 1)
    lose_disk(cluster, *((other, leader) if leader_survives else (leader, other)))
    check_recovery(cluster)


@pytest.mark.parametrize("leader_survives", [False, True])
def test_a_disk_is_lost_during_a_change_that_keeps_the_voters(leader_survives):
    cluster = born(2)
    assert cluster.publish(b"kept").ok
    leader, other = roles(cluster)
    call = SimCall(b"", leader.node_id, cluster.world.now)
    leader.engine.reconfigure(
        lambda old: old.with_member(replace(old.members[0], zone="a")), call, cluster.world.now + 1
    )
    lose_disk(cluster, *((other, leader) if leader_survives else (leader, other)))
    check_recovery(cluster)


def promote_second():
    """Return a cluster whose only voter, n1, is about to give n2 its vote back."""
    cluster = born(1, spares=1)
    assert cluster.publish(b"kept").ok
    add(cluster, "n2", replaces="n2")
    return cluster


def test_the_second_voter_loses_its_disk_as_it_gets_its_vote():
    cluster = promote_second()
    lose_disk(cluster, cluster.nodes["n2"], cluster.nodes["n1"])
    check_recovery(cluster)


def test_a_voter_whose_vote_is_undecided_does_not_lead_alone():
    # For all that n2 knows, n1 lost the entry in a crash and went on to commit records alone.
    cluster = promote_second()
    lose_disk(cluster, cluster.nodes["n1"], cluster.nodes["n2"])
    cluster.run_for(3.0)
    assert cluster.nodes["n2"].engine.core.followers["n1"].forgot
    assert cluster.leader() is None


def test_the_last_of_two_does_not_lead_twice_in_one_term(monkeypatch):
    cluster = born(2)
    assert cluster.publish(b"kept").ok
    survivor, lost = roles(cluster)
    cluster.wipe(lost.node_id)
    cluster.start(lost.node_id)
    assert cluster.run_until(lambda: lost.values() == [b"kept"])
    cluster.restart(survivor.node_id)
    assert cluster.run_until(lambda: survivor.engine.core.roster.alone)
    cluster.run_for(0.05)
    assert not survivor.engine.core.leading
    cluster.propose(b"never stored", survivor.node_id)

    def cut_power(sender, _, frame):
        if sender == survivor.node_id and frame.HasField("append"):
            survivor.store.power = "cut_before"
        return frame

    cluster.network.taps.append(cut_power)
    # With this draw, the frames that were sent before a crash still arrive.
    monkeypatch.setattr(cluster.network._rng, "random", lambda: 0.9)
    assert cluster.run_until(lambda: not survivor.up)
    cluster.network.taps.pop()
    cluster.run_for(0.05)
    cluster.start(survivor.node_id)
    assert cluster.run_until(lambda: survivor.engine.core.roster.alone)
    assert cluster.publish(b"acknowledged", survivor.node_id).ok
    cluster.run_for(3.0)
    assert survivor.values() == lost.values()


def begin_removal():
    """Return a cluster of three, its leader, the follower that stays, and the one that is being removed."""
    cluster = born(3, settings=EngineSettings(max_level=LATEST))
    assert cluster.publish(b"kept").ok
    leader = cluster.elect()
    other, departing = (node for node in cluster.nodes.values() if node is not leader)
    call = SimCall(b"", leader.node_id, cluster.world.now)
    leader.engine.reconfigure(lambda old: old.without(departing.node_id), call, cluster.world.now + 1)
    return cluster, leader, other, departing


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("leader_survives", [False, True])
def test_a_departing_voter_helps_to_decide_its_removal(leader_survives, restarts):
    cluster, leader, other, _ = begin_removal()
    lost, survivor = (other, leader) if leader_survives else (leader, other)
    lose_disk(cluster, lost, survivor)
    if restarts:
        cluster.crash(survivor.node_id)
        cluster.start(survivor.node_id)
    cluster.run_for(3.0)
    assert cluster.publish(b"later").ok
    assert votes(cluster, lost.node_id, survivor.node_id)
    assert cluster.run_until(lambda: lost.values() == survivor.values() == [b"kept", b"later"])


@pytest.mark.parametrize("departing_loses_disk", [False, True])
def test_an_undecided_removal_does_not_replace_what_the_others_committed(departing_loses_disk):
    cluster, leader, other, departing = begin_removal()
    cluster.network.taps.append(lambda *_: None)
    assert cluster.run_until(lambda: is_undecided(leader))
    for node in (other, departing):
        cluster.network.cut(leader.node_id, node.node_id, notice_after=0.0)
    cluster.network.taps.pop()
    cluster.run_for(3.0)
    assert is_undecided(leader)
    assert not is_undecided(other)
    assert cluster.publish(b"without the old leader").ok
    for node in (other, departing) if departing_loses_disk else (other,):
        cluster.wipe(node.node_id)
        cluster.start(node.node_id)
    cluster.network.heal_all()
    cluster.run_for(3.0)
    if departing_loses_disk:
        assert cluster.leader() is None
    else:
        assert leader.values() == [b"kept", b"without the old leader"]


@pytest.mark.parametrize("leader_of_0_3", [False, True])
def test_a_learner_that_its_log_does_not_name_blocks_no_election(leader_of_0_3, monkeypatch):
    cluster = born(1, spares=2, settings=EngineSettings(max_level=2, message_entries=1))
    add(cluster, "n3")
    assert cluster.publish(b"kept").ok
    cluster.settle()
    new = cluster.nodes["n2"]
    core = cluster.elect().engine.core
    last = core.journal.last_index
    if leader_of_0_3:
        # Release 0.3 promotes a learner without asking whether it has the newest configuration.
        monkeypatch.setattr(core, "confirmed_index", lambda _: core.journal.last_index)

    def lose_the_rest(_, receiver, frame):
        is_past_probe = receiver == "n2" and new.engine.core.journal.last_index > FIRST_BASE_INDEX
        return None if is_past_probe and frame.append.prev_index >= last else frame

    # The new broker gets nearly all of the log, but not the entry that names it.
    cluster.network.taps.append(lose_the_rest)
    add(cluster, "n2")
    cluster.run_for(0.3)
    assert "n2" not in configuration(new)
    assert ("n2" in core.roster.configuration.voters) == leader_of_0_3
    cluster.crash("n1")
    cluster.network.taps.pop()
    cluster.start("n1")
    assert votes(cluster, "n1", "n2", "n3")
    assert cluster.publish(b"later").ok


def test_a_joining_broker_votes_for_the_other_of_two_although_its_own_log_is_longer(monkeypatch):
    cluster = SimCluster(2, settings=EngineSettings(max_level=FIRST))
    survivor, lost = roles(cluster)
    assert cluster.publish(b"kept").ok
    cluster.wipe(lost.node_id)
    cluster.start(lost.node_id)
    # The answer that would end the joining is late.
    cluster.network.taps.append(lambda _, __, frame: None if frame.HasField("join_reply") else frame)
    assert cluster.run_until(lambda: lost.values() == [b"kept"])
    cluster.run_for(0.02)
    cluster.propose(b"never stored", survivor.node_id)
    survivor.store.power = "cut_before"
    # With this draw, the frames that were sent before a crash still arrive.
    monkeypatch.setattr(cluster.network._rng, "random", lambda: 0.9)
    assert cluster.run_until(lambda: not survivor.up)
    cluster.run_for(0.05)
    cluster.network.taps.pop()
    cluster.start(survivor.node_id)
    assert lost.engine.core.journal.last_index > survivor.engine.core.journal.last_index
    check_recovery(cluster)
