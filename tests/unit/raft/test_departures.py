"""A removed broker learns of its removal, but not while the last two voters may need its vote."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim.cluster import SimCall
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings

from .test_last_of_two import begin_removal, is_undecided
from .test_members import add, born, configuration, remove, votes

SHORT_LOG = EngineSettings(max_level=LATEST, keep_entries=4, keep_entries_for_laggards=16)


def lose_leaders_disk(cluster, leader):
    """Give the leader an empty disk, end all network faults, and check that the cluster takes a record."""
    cluster.wipe(leader.node_id)
    cluster.network.taps.pop()
    cluster.network.heal_all()
    cluster.start(leader.node_id)
    cluster.run_for(3.0)
    assert cluster.leader() is not None
    assert cluster.publish(b"later").ok
    assert cluster.run_until(lambda: leader.values() == [b"kept", b"later"])


def test_the_leader_loses_its_disk_before_the_other_voter_has_a_removal():
    cluster, leader, other, _ = begin_removal()
    cluster.network.taps.append(lambda _, receiver, frame: None if receiver == other.node_id else frame)
    cluster.run_for(0.2)
    assert is_undecided(leader)
    lose_leaders_disk(cluster, leader)
    assert votes(cluster, *cluster.founders)


@pytest.mark.parametrize("link_breaks", [False, True])
def test_the_leader_loses_its_disk_before_the_other_voter_knows_that_a_removal_is_committed(link_breaks):
    cluster, leader, other, departing = begin_removal()
    assert cluster.run_until(lambda: is_undecided(leader))
    cluster.network.taps.append(
        lambda _, receiver, frame: None if receiver == other.node_id and not is_undecided(leader) else frame
    )
    assert cluster.run_until(lambda: not is_undecided(leader))
    if link_breaks:
        cluster.network.cut(leader.node_id, other.node_id, notice_after=0.0)
    cluster.run_for(0.2)
    assert is_undecided(other)
    lose_leaders_disk(cluster, leader)
    assert votes(cluster, leader.node_id, other.node_id)
    assert cluster.run_until(lambda: not departing.up)


@pytest.mark.parametrize("records", [0, 60], ids=["within the log", "behind the log"])
def test_a_removed_broker_exits_although_the_other_voter_applied_its_removal_late(records, monkeypatch):
    cluster = born(3, settings=SHORT_LOG)
    other, departing = cluster.followers()
    # As with a damaged row that waits for its repair, this voter stores entries and applies none.
    monkeypatch.setattr(other.engine.core, "_SyncObj__applyLogEntries", lambda: False)
    monkeypatch.setattr(other.engine.core.repair, "blocks", lambda _: True)
    remove(cluster, departing.node_id)
    for number in range(records):
        assert cluster.publish(b"%d" % number).ok
    cluster.run_for(3.0)
    monkeypatch.undo()
    assert cluster.publish(b"later").ok
    assert cluster.run_until(lambda: not departing.up)


def test_a_removed_broker_exits_although_the_other_voter_does_not_report_what_it_applied():
    cluster = born(3, settings=EngineSettings(max_level=3))

    def answer_as_release_0_3(_, __, frame):
        if frame.HasField("append_reply"):
            frame.append_reply.applied_index = 0
        return frame

    cluster.network.taps.append(answer_as_release_0_3)
    departing = cluster.followers()[0]
    remove(cluster, departing.node_id)
    assert cluster.run_until(lambda: not departing.up)


def test_a_leader_that_restarts_before_the_commit_still_tells_the_removed_broker():
    cluster = born(2)
    leader, (departing,) = cluster.elect(), cluster.followers()
    call = SimCall(b"", leader.node_id, cluster.world.now)
    leader.engine.reconfigure(lambda old: old.without(departing.node_id), call, cluster.world.now + 1)
    assert cluster.run_until(lambda: departing.node_id not in configuration(leader))
    cluster.crash(leader.node_id)
    cluster.run_for(0.02)
    cluster.start(leader.node_id)
    assert cluster.run_until(lambda: not departing.up)
    assert cluster.publish(b"later").ok


def test_a_new_broker_exits_if_it_is_removed_during_its_first_snapshot():
    cluster = born(3, spares=1, settings=SHORT_LOG)
    for number in range(60):
        assert cluster.publish(b"%d" % number).ok
    cluster.run_for(2.0)
    lost = []
    cluster.network.taps.append(
        lambda _, __, frame: lost.append(frame) if frame.snapshot_chunk.data else frame
    )
    add(cluster, "n4")
    assert cluster.run_until(lambda: bool(lost))
    remove(cluster, "n4")
    cluster.network.taps.pop()
    assert cluster.run_until(lambda: not cluster.nodes["n4"].up)
