"""A cluster has a history id before its first write, and brokers of different histories stay apart."""

from __future__ import annotations

from dataclasses import replace

import pytest

from holdfast.chaos.sim.cluster import SimCall, SimCluster
from holdfast.cluster.configuration import Member
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.cluster.raft.messages import COMMAND, CONFIGURATION
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.cluster.recovery import begin_history
from holdfast.errors import FailedPreconditionError, UnavailableError
from holdfast.storage.port import Table

from .members_kit import configuration, found_by_majority, level, votes

TODAY = EngineSettings(max_level=LATEST)
BY_COMMAND = replace(TODAY, auto_found=False)


class TwoHistories(SimCluster):
    """Indexes and terms occur twice."""

    def check_applied(self, node_id, index, entry):
        pass

    def _on_event(self, node, event):
        node.events.append(event)


def status(cluster, node_id):
    return cluster.nodes[node_id].engine.status()


def start(cluster, *node_ids):
    for node_id in node_ids:
        cluster.start(node_id)


def first_write(cluster):
    """Propose in the very moment in which somebody leads; return the configuration before the write."""
    assert cluster.run_until(lambda: cluster.leader() is not None)
    leader = cluster.leader()
    call = cluster.publish(b"first")
    assert call.ok
    log = leader.engine.core.journal
    kinds = [log.command(index).kind for index in range(log.base_index + 1, call.done.index + 1)]
    assert kinds.index(CONFIGURATION) < kinds.index(COMMAND)
    assert leader.progress.history == configuration(leader).history != b""
    return configuration(leader)


def lose_two_disks(cluster, leader_changes=0):
    """Return the rows of n1's log after a power cut that empties the disks of n2 and n3."""
    cluster.elect()
    for _ in range(leader_changes):
        cluster.restart(cluster.elect().node_id)
    cluster.elect()
    for number in range(5):
        assert cluster.publish(b"old %d" % number).ok
    cluster.run_for(0.5)
    assert cluster.publish(b"old 5").ok  # with which the commit index of the others reaches the disks
    cluster.settle()
    cluster.crash("n1")
    cluster.wipe("n2")
    cluster.wipe("n3")
    return log_rows(cluster, "n1")


def log_rows(cluster, node_id):
    return list(cluster.nodes[node_id].store.durable_view().scan(Table.JOURNAL))


def found(cluster, node_id):
    call = SimCall(b"", node_id, cluster.world.now)
    cluster.nodes[node_id].engine.found(call, cluster.world.now + 1)
    assert cluster.run_until(lambda: call.done is not None)
    return call


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_a_new_cluster_has_its_id_and_the_newest_level_before_its_first_write(nodes):
    first = first_write(SimCluster(nodes, settings=TODAY))
    assert first.level == LATEST
    assert all(member.directory for member in first.members)
    assert first.history != first_write(SimCluster(nodes, seed=2, settings=TODAY)).history


@pytest.mark.parametrize("late_level", [LATEST - 1, LATEST])
def test_a_founder_may_come_late_and_with_the_release_before(late_level):
    cluster = SimCluster(3, settings=TODAY, start=False)
    start(cluster, "n1", "n2")
    found_by_majority(cluster, "n1")
    first = first_write(cluster)
    assert first.level == LATEST - 1
    cluster.install("n3", late_level)
    assert cluster.run_until(lambda: not status(cluster, "n3").joining and level(cluster) == late_level)
    assert votes(cluster, "n1", "n2", "n3")
    assert status(cluster, "n3").history == first.history
    cluster.settle()
    cluster.crash("n1")
    cluster.elect()
    assert cluster.publish(b"n3 votes").ok


def test_founders_of_two_releases_begin_at_the_level_that_all_know():
    cluster = SimCluster(3, settings=TODAY, start=False)
    cluster.install("n3", LATEST - 1)
    start(cluster, "n1", "n2")
    assert first_write(cluster).level == LATEST - 1


def test_data_of_the_first_level_gets_an_id_when_the_level_rises():
    cluster = SimCluster(3, settings=replace(TODAY, upgrade_wait=2.0), start=False)
    for node_id in cluster.ids:
        cluster.install(node_id, FIRST)
    cluster.elect()
    assert cluster.publish(b"old").ok
    for node_id in cluster.ids:
        cluster.install(node_id, LATEST)
    assert status(cluster, cluster.elect().node_id).history == b""
    assert cluster.run_until(lambda: all(status(cluster, node_id).history for node_id in cluster.ids))
    assert len({status(cluster, node_id).history for node_id in cluster.ids}) == 1


def test_a_leader_whose_id_was_never_committed_joins_the_history_of_the_next_leader():
    cluster = SimCluster(3, settings=TODAY)
    assert cluster.run_until(lambda: cluster.leader() is not None)
    first = cluster.leader()
    cluster.network.taps.append(
        lambda sender, _, frame: None if sender == first.node_id and configuration(first).history else frame
    )
    assert cluster.run_until(lambda: first.engine.core.journal.configuration is not None)
    lost = configuration(first).history
    cluster.run_for(0.05)
    cluster.crash(first.node_id)
    cluster.network.taps.pop()
    assert first_write(cluster).history != lost
    cluster.start(first.node_id)
    assert cluster.run_until(lambda: first.values() == [b"first"])


def test_restored_data_of_the_first_level_has_an_id():
    cluster = SimCluster(1)
    cluster.elect()
    index = cluster.publish(b"old").done.index
    cluster.run_for(0.1)
    cluster.nodes["n1"].engine.core.commit_store()
    cluster.crash("n1")
    store = cluster.nodes["n1"].store
    store.power = "on"
    begin_history(store.writer(), Member("n1", directory=b"d" * 16), b"h" * 16, index)
    store.commit()
    cluster.settings = TODAY
    assert cluster.start("n1").engine.status().history == b"h" * 16


@pytest.mark.parametrize("old_level", [FIRST + 1, LATEST])
def test_old_brokers_and_a_restored_one_refuse_each_other(old_level):
    """The restored broker has the name and address of an old one, so the others keep calling it."""
    cluster = TwoHistories(3, settings=replace(TODAY, max_level=old_level))
    cluster.elect()
    index = cluster.publish(b"backed up").done.index
    cluster.run_for(0.5)
    cluster.nodes["n1"].engine.core.commit_store()
    cluster.crash("n1")
    store = cluster.nodes["n1"].store
    store.power = "on"
    begin_history(store.writer(), Member("n1", directory=b"d" * 16), b"h" * 16, index)
    store.commit()
    cluster.start("n1")
    cluster.run_for(3.0)
    assert cluster.publish(b"old", "n2").ok
    assert cluster.publish(b"restored", "n1").ok
    cluster.run_for(3.0)
    assert cluster.nodes["n1"].values() == [b"backed up", b"restored"]
    assert cluster.nodes["n2"].values() == cluster.nodes["n3"].values() == [b"backed up", b"old"]
    assert status(cluster, "n2").other_histories == status(cluster, "n3").other_histories == {"n1"}


@pytest.mark.parametrize("leader_changes", [0, 3])
@pytest.mark.parametrize("old_level", [FIRST, LATEST])
def test_a_survivor_stays_apart_from_the_cluster_that_two_empty_brokers_found(old_level, leader_changes):
    cluster = TwoHistories(3, settings=replace(TODAY, max_level=old_level))
    rows = lose_two_disks(cluster, leader_changes)
    cluster.settings = TODAY
    start(cluster, "n2", "n3")
    found_by_majority(cluster, "n2")
    first_write(cluster)
    survivor = cluster.start("n1")
    for number in range(30):
        assert cluster.publish(b"new %d" % number).ok
        cluster.run_for(0.1)
    assert survivor.failure is None
    assert log_rows(cluster, "n1") == rows
    assert status(cluster, "n1").other_histories == {"n2", "n3"}
    assert status(cluster, "n2").other_histories == {"n1"}

    cluster.wipe("n1")
    cluster.start("n1")
    assert cluster.run_until(lambda: not status(cluster, "n1").joining)
    assert not status(cluster, "n2").other_histories


@pytest.mark.quick
def test_a_survivor_without_an_id_is_foreign_from_the_entry_at_which_the_others_have_their_id():
    cluster = TwoHistories(3, settings=replace(TODAY, max_level=FIRST))
    cluster.elect()
    for value in (b"committed", b"stores the commit index"):
        assert cluster.publish(value).ok
        cluster.settle()
    cluster.crash("n1")
    cluster.wipe("n2")
    cluster.wipe("n3")
    cluster.settings = TODAY
    start(cluster, "n2", "n3")
    found_by_majority(cluster, "n2")
    assert cluster.run_until(lambda: cluster.leader() is not None)
    leader = cluster.leader()
    # The survivor links with the follower before that has an id, so only the follower can notice later.
    cluster.network.cut("n1", leader.node_id, notice_after=0.0)
    cluster.pause(leader.node_id)
    survivor = cluster.start("n1").engine.core
    assert cluster.run_until(lambda: any(peer.connected for peer in status(cluster, "n1").peers))
    cluster.resume(leader.node_id)
    assert cluster.publish(b"new", leader.node_id).ok
    assert survivor.commit_index == leader.engine.core.journal.configuration_index
    cluster.run_for(0.3)
    assert not any(peer.connected for peer in status(cluster, "n1").peers)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("meets_the_leader", [True, False])
def test_a_survivor_that_comes_during_the_founding_stays_apart(seed, meets_the_leader):
    """Its links are made while the others have no id to show."""
    cluster = TwoHistories(3, seed=seed, settings=TODAY)
    rows = lose_two_disks(cluster)
    start(cluster, "n2", "n3")
    found_by_majority(cluster, "n2")
    assert cluster.run_until(lambda: cluster.leader() is not None)
    leader = cluster.leader().node_id
    if not meets_the_leader:
        cluster.network.cut("n1", leader, notice_after=0.0)
    cluster.pause(leader)
    survivor = cluster.start("n1")
    assert cluster.run_until(lambda: any(peer.connected for peer in status(cluster, "n1").peers))
    cluster.run_for(0.1)
    cluster.resume(leader)
    call = cluster.publish(b"new", leader, timeout=3.0)
    cluster.run_for(3.0)
    assert survivor.failure is None
    assert log_rows(cluster, "n1") == rows
    # A leader that has heard of the survivor's history founds no other one.
    assert call.ok != meets_the_leader
    if call.ok:
        assert not any(peer.connected for peer in status(cluster, "n1").peers)


def test_a_survivor_does_not_follow_empty_brokers_that_write_without_an_id():
    """Released brokers write before they have an id; here they never get one."""
    cluster = TwoHistories(3, settings=TODAY)
    rows = lose_two_disks(cluster)
    for node_id in ("n2", "n3"):
        cluster.install(node_id, LATEST)
        cluster.nodes[node_id].engine.core.founding._has_operations = True
        cluster.nodes[node_id].engine.core.automatic_changes._next_look = float("inf")
    found_by_majority(cluster, "n2")
    cluster.elect()
    survivor = cluster.start("n1")
    for number in range(30):
        assert cluster.publish(b"new %d" % number).ok
        cluster.run_for(0.1)
    assert survivor.failure is None
    assert log_rows(cluster, "n1") == rows


def test_two_emptied_brokers_wait_for_the_survivor():
    cluster = SimCluster(3, settings=TODAY)
    rows = lose_two_disks(cluster)
    cluster.start("n2")
    cluster.run_for(5.0)
    assert "a majority" in found(cluster, "n2").error.message
    cluster.start("n3")
    cluster.run_for(60.0)
    assert cluster.leader() is None
    assert status(cluster, "n2").waits_for_founding
    cluster.start("n1")
    cluster.run_for(5.0)
    assert isinstance(found(cluster, "n2").error, FailedPreconditionError)
    assert (cluster.leader(), log_rows(cluster, "n1")) == (None, rows)


def test_a_request_leaves_a_running_survivor_time_to_answer():
    cluster = SimCluster(3, settings=TODAY)
    lose_two_disks(cluster)
    start(cluster, "n2", "n3")
    cluster.run_for(TODAY.birth_wait / 2)
    assert isinstance(found(cluster, "n2").error, UnavailableError)


def test_the_last_founder_ends_the_wait():
    cluster = SimCluster(3, settings=TODAY, start=False)
    start(cluster, "n1", "n2")
    cluster.run_for(5.0)
    cluster.start("n3")
    assert first_write(cluster).level == LATEST


@pytest.mark.parametrize("nodes", [1, 3])
def test_without_auto_found_one_request_founds_the_cluster(nodes):
    cluster = SimCluster(nodes, settings=BY_COMMAND)
    cluster.run_for(5.0)
    assert cluster.leader() is None
    assert status(cluster, "n1").waits_for_founding
    assert found(cluster, "n1").ok
    first = first_write(cluster)
    assert (first.level, len(first.voters)) == (LATEST, nodes)
    assert found(cluster, cluster.ids[-1]).ok
    assert configuration(cluster.elect()) == first


def test_without_auto_found_a_lost_disk_heals_and_two_found_nothing():
    cluster = SimCluster(3, settings=BY_COMMAND)
    cluster.run_for(0.5)
    assert found(cluster, "n3").ok
    first_write(cluster)
    cluster.wipe("n2")
    cluster.start("n2")
    assert cluster.run_until(lambda: not status(cluster, "n2").joining)

    lose_two_disks(cluster)
    start(cluster, "n2", "n3")
    cluster.run_for(5.0)
    away = found(cluster, "n2").error
    assert isinstance(away, UnavailableError)
    assert "cannot reach n1" in away.message
    cluster.start("n1")
    cluster.run_for(1.0)
    refused = found(cluster, "n2").error
    assert isinstance(refused, FailedPreconditionError)
    assert "holdfast recover" in refused.message
    cluster.run_for(5.0)
    assert cluster.leader() is None


def test_a_broker_that_was_catching_up_stays_apart_from_another_history():
    """No configuration in its log names its data directory yet."""
    cluster = TwoHistories(3, settings=replace(TODAY, message_entries=1, window_messages=1))
    cluster.elect()
    for number in range(30):
        assert cluster.publish(b"old %d" % number).ok
    cluster.wipe("n1")
    cluster.start("n1")
    assert cluster.run_until(lambda: status(cluster, "n1").applied_index > 10)
    assert status(cluster, "n1").history == b""
    cluster.crash("n1")
    rows = log_rows(cluster, "n1")
    cluster.wipe("n2")
    cluster.wipe("n3")
    start(cluster, "n2", "n3")
    found_by_majority(cluster, "n2")
    first_write(cluster)
    for _ in range(3):  # The new history reaches the term of the old one.
        cluster.restart(cluster.elect().node_id)
    cluster.elect()
    half_filled = cluster.start("n1")
    for number in range(30):
        assert cluster.publish(b"new %d" % number).ok
        cluster.run_for(0.1)
    assert half_filled.failure is None
    assert log_rows(cluster, "n1") == rows
    assert status(cluster, "n2").other_histories == {"n1"}


@pytest.mark.parametrize("old_level", [FIRST, LATEST])
def test_a_restored_broker_and_the_brokers_of_the_old_cluster_refuse_each_other(old_level):
    cluster = TwoHistories(3, settings=replace(TODAY, max_level=old_level))
    cluster.elect()
    index = cluster.publish(b"in the backup").done.index
    cluster.settle()
    cluster.nodes["n1"].engine.core.commit_store()
    cluster.crash("n1")
    cluster.elect()
    for _ in range(3):
        assert cluster.publish(b"after the backup").ok
    store = cluster.nodes["n1"].store
    store.power = "on"
    begin_history(store.writer(), Member("n1", directory=b"d" * 16), b"h" * 16, index)
    store.commit()
    cluster.settings = TODAY
    for node_id in ("n2", "n3"):
        cluster.restart(node_id)
    cluster.start("n1")
    cluster.run_for(3.0)
    assert cluster.publish(b"restored", "n1").ok
    assert cluster.publish(b"old", "n2").ok
    cluster.run_for(1.0)
    assert cluster.nodes["n1"].values() == [b"in the backup", b"restored"]
    assert cluster.nodes["n2"].values() == [b"in the backup", *[b"after the backup"] * 3, b"old"]
    assert not any(peer.connected for peer in status(cluster, "n1").peers)
    assert status(cluster, "n2").other_histories == {"n1"}
    assert status(cluster, "n2").term < status(cluster, "n1").term
