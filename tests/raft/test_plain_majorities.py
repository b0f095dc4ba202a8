"""Only a majority of the voters in the log decides, also when one of two voters loses its disk."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim.environment.disk import SimStore
from holdfast.cluster.configuration import Member
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.cluster.raft.catch_up import CatchUp
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.cluster.recovery import recover
from holdfast.storage.journal import FIRST_BASE_INDEX

from .members_kit import add, begin_removal, born, configuration, is_undecided, votes


@pytest.mark.parametrize("level", range(FIRST, LATEST + 1))
def test_two_voters_that_each_start_once_without_their_volume_never_lead_alone(level):
    cluster = born(2, settings=EngineSettings(max_level=level))
    assert cluster.publish(b"kept").ok
    one, other = cluster.nodes.values()
    for unmounted, survivor in (one, other), (other, one):
        cluster.crash(unmounted.node_id)
        volume, unmounted.store = unmounted.store, SimStore(unmounted.clock, cluster.world.rng)
        cluster.start(unmounted.node_id)
        cluster.run_for(3.0)
        assert cluster.leader() is None
        assert [peer.lost_data for peer in survivor.engine.status().peers] == [True]
        cluster.crash(unmounted.node_id)
        unmounted.store = volume
        cluster.start(unmounted.node_id)
    cluster.elect()
    assert cluster.publish(b"later").ok
    cluster.settle()
    assert one.values() == other.values() == [b"kept", b"later"]


@pytest.mark.parametrize("leader_survives", [False, True])
def test_the_survivor_of_two_voters_is_recovered_with_every_acknowledged_record(leader_survives):
    cluster = born(2, spares=1, settings=EngineSettings(max_level=LATEST))
    leader, (follower,) = cluster.elect(), cluster.followers()
    survivor, lost = (leader, follower) if leader_survives else (follower, leader)
    assert cluster.publish(b"kept").ok
    cluster.crash(survivor.node_id)
    cluster.wipe(lost.node_id)
    survivor.store.power = "on"
    recover(survivor.store.writer(), Member(survivor.node_id, directory=b"d" * 16), b"h" * 16)
    survivor.store.commit()
    cluster.start(survivor.node_id)
    add(cluster, "n3")
    assert cluster.publish(b"later").ok
    assert cluster.run_until(lambda: cluster.nodes["n3"].values() == [b"kept", b"later"])


def test_two_of_three_voters_go_on_if_the_leader_dies_just_after_a_promotion():
    cluster = born(2, spares=1, settings=EngineSettings(max_level=LATEST))
    leader = cluster.elect()

    def is_promoted():
        return "n3" in configuration(leader).voters and not is_undecided(leader)

    cluster.network.taps.append(lambda _, __, frame: None if is_promoted() else frame)
    add(cluster, "n3")
    assert cluster.run_until(is_promoted)
    cluster.network.taps.pop()
    cluster.crash(leader.node_id)
    cluster.elect()
    assert cluster.publish(b"later").ok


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
        monkeypatch.setattr(CatchUp, "round_time", lambda *_: 0.0)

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
