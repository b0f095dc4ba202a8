"""Members that come and go while the cluster runs, and the feature level that allows it."""

from __future__ import annotations

import copy
import random
from dataclasses import replace

import pytest

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.cluster.configuration import Configuration, Member, check_step
from holdfast.cluster.raft.messages import CONFIGURATION
from holdfast.errors import (
    FailedPreconditionError,
    InvalidArgumentError,
    LimitExceededError,
    RemovedError,
)

from .members_kit import NEWEST, add, born, change, configuration, level, remove, votes

HOUR_US = 3_600_000_000


def test_a_new_cluster_reaches_the_newest_level_at_once() -> None:
    cluster = born(3)
    members = configuration(cluster.nodes["n2"]).members
    assert [member.node_id for member in members] == ["n1", "n2", "n3"]
    assert len({member.directory for member in members}) == 3
    assert configuration(cluster.nodes["n1"]).history


def test_from_one_to_five_and_back_under_load() -> None:
    cluster = born(1, spares=4)
    acked = 0

    def load() -> None:
        nonlocal acked
        for _ in range(5):
            acked += cluster.publish(b"%d" % acked).ok

    load()
    add(cluster, "n2", "n3")
    load()
    assert votes(cluster, "n1", "n2", "n3")
    add(cluster, "n4", "n5")
    load()
    assert votes(cluster, "n1", "n2", "n3", "n4", "n5")
    load()
    while len(configuration(cluster.elect()).members) > 1:
        remove(cluster, cluster.elect().node_id)  # the leader, each time
        load()
    assert acked == 40
    cluster.settle()
    cluster.check_nothing_lost()


def test_one_more_stands_by_until_another_one_comes() -> None:
    cluster = born(3, spares=2)
    add(cluster, "n4")
    cluster.run_for(3.0)
    assert configuration(cluster.elect()).voters == {"n1", "n2", "n3"}
    add(cluster, "n5")
    assert votes(cluster, "n1", "n2", "n3", "n4", "n5")


def test_a_dead_broker_is_replaced() -> None:
    cluster = born(3, spares=1)
    assert cluster.publish(b"before").ok
    cluster.crash("n3")
    add(cluster, "n4", replaces="n3")
    assert votes(cluster, "n1", "n2", "n4")
    assert cluster.publish(b"after").ok
    assert "n3" not in configuration(cluster.elect())
    cluster.start("n3")
    assert cluster.run_until(lambda: cluster.nodes["n3"].failure is not None)
    assert "was removed from the cluster" in str(cluster.nodes["n3"].failure)
    cluster.settle()
    cluster.check_nothing_lost()


def test_the_replacement_of_a_standby_does_not_vote() -> None:
    cluster = born(1, spares=2)
    add(cluster, "n2")
    add(cluster, "n3", replaces="n2")
    assert cluster.run_until(lambda: "n2" not in configuration(cluster.elect()))
    cluster.run_for(1.0)
    assert configuration(cluster.elect()).voters == {"n1"}
    cluster.crash("n3")
    assert cluster.publish(b"n1 needs nobody").ok


@pytest.mark.parametrize("voters", [2, 3, 5])
def test_a_broker_that_lost_its_disk_votes_again(voters: int) -> None:
    cluster = born(voters)
    for number in range(20):
        assert cluster.publish(b"%d" % number).ok
    old = configuration(cluster.nodes["n1"]).member("n2")
    cluster.wipe("n2")
    cluster.start("n2")
    assert cluster.run_until(lambda: configuration(cluster.elect()).member("n2") != old, 10.0)
    assert votes(cluster, *cluster.ids)
    cluster.settle()
    cluster.check_nothing_lost()


def test_the_leader_fails_after_a_lost_disk_was_made_good() -> None:
    cluster = born(3)
    assert cluster.publish(b"before").ok
    leader = cluster.elect().node_id
    lost = next(node_id for node_id in cluster.ids if node_id != leader)
    old = configuration(cluster.nodes[leader]).member(lost)
    cluster.wipe(lost)
    cluster.start(lost)
    assert cluster.run_until(lambda: configuration(cluster.nodes[leader]).member(lost) != old, 10.0)
    assert votes(cluster, *cluster.ids)
    assert cluster.publish(b"meanwhile").ok
    cluster.run_for(0.5)
    cluster.crash(leader)
    assert cluster.run_until(lambda: cluster.leader() is not None)
    assert cluster.publish(b"two of three are there").ok
    cluster.start(leader)
    cluster.settle()
    cluster.check_nothing_lost()


def _outlives(cluster: SimCluster, lagging: str, lost: str, knows: str) -> None:
    """One voter of three loses its disk, and one that lags reaches nobody else: it must not lead."""
    assert cluster.publish(b"kept").ok
    cluster.wipe(lost)
    cluster.network.heal(lagging, lost)
    cluster.start(lost)
    cluster.run_for(3.0)
    assert cluster.leader() is not cluster.nodes[lagging]
    cluster.network.heal(lagging, knows)
    assert cluster.run_until(lambda: cluster.leader() is not None, 10.0)
    assert votes(cluster, lagging, lost, knows)
    cluster.settle()
    cluster.check_nothing_lost()


def test_a_broker_that_is_needed_for_a_majority_is_not_removed() -> None:
    cluster = born(3)
    cluster.wipe("n3")
    cluster.start("n3")
    cluster.run_for(0.1)
    leader = cluster.elect().node_id
    other = next(node_id for node_id in ("n1", "n2") if node_id != leader)
    refused = change(cluster, lambda old: old.without(other))
    assert "n3 cannot be reached or lost its data" in str(refused.error)
    assert votes(cluster, "n1", "n2", "n3")


def test_a_broker_that_crashes_after_it_applied_its_removal_cannot_start_again() -> None:
    cluster = born(3, settings=replace(NEWEST, message_entries=1))
    leader = cluster.elect().node_id
    node = next(node for node in cluster.members if node.node_id != leader)
    cluster.network.cut(leader, node.node_id, notice_after=None)
    remove(cluster, node.node_id)
    removal = cluster.leader().engine.core.journal.configuration_index
    for _ in range(3):
        assert cluster.publish(b"later").ok

    def up_to_removal(_, receiver, frame):
        later = receiver == node.node_id and frame.append.entries and frame.append.prev_index >= removal
        return None if later else frame

    cluster.network.taps.append(up_to_removal)
    cluster.network.heal_all()
    assert cluster.run_until(lambda: node.engine.core.applied_index == removal)
    node.engine.core.persist_store()
    cluster.restart(node.node_id)
    assert cluster.run_until(lambda: not node.up)
    assert isinstance(node.failure, RemovedError)


def test_an_uncommitted_removal_lets_no_broker_lead_alone() -> None:
    cluster = born(3)
    old = cluster.elect().node_id
    lost, knows = (node_id for node_id in cluster.ids if node_id != old)
    for other in (lost, knows):
        cluster.network.cut(old, other, notice_after=None)
    assert not cluster.reconfigure(lambda present: present.without(knows), old, 0.3).ok
    assert cluster.run_until(lambda: cluster.leader() not in (None, cluster.nodes[old]))
    _outlives(cluster, old, lost, knows)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("power", ["cut_before", "cut_after"])
def test_a_leader_of_two_loses_power_while_it_removes_the_other(power, seed: int) -> None:
    # The seed decides whether the leader's last frames still arrive.
    cluster = born(2, seed=seed)
    assert cluster.publish(b"kept").ok
    cluster.settle()
    leader = cluster.elect()
    other = next(node_id for node_id in cluster.ids if node_id != leader.node_id)
    leader.store.power = power
    cluster.reconfigure(lambda old: old.without(other), leader.node_id, 0.3)
    assert not leader.up
    cluster.run_for(0.1)
    leader.store.power = "on"
    cluster.start(leader.node_id)
    assert cluster.run_until(lambda: cluster.leader() is not None)
    remove(cluster, other)
    assert cluster.publish(b"later").ok
    assert leader.values() == [b"kept", b"later"]


def test_a_voter_of_two_that_missed_the_addition_of_a_third_does_not_lead_alone() -> None:
    cluster = born(2, spares=1)
    leader = cluster.elect().node_id
    lagging = next(node_id for node_id in cluster.founders if node_id != leader)

    def cut_before_it_hears(sender: str, receiver: str, frame):
        news = any(entry.kind == CONFIGURATION for entry in frame.append.entries)
        if news and receiver == lagging and b"n3" in frame.SerializeToString() and promoted():
            for other in (leader, "n3"):
                cluster.network.cut(lagging, other, notice_after=None)
        return frame

    def promoted() -> bool:
        return "n3" in configuration(cluster.nodes[leader]).voters

    cluster.network.taps.append(cut_before_it_hears)
    add(cluster, "n3")
    assert cluster.run_until(promoted)
    cluster.run_for(0.5)
    cluster.network.taps.pop()
    if configuration(cluster.nodes[lagging]).voters == {"n1", "n2", "n3"}:
        raise AssertionError("it has heard")
    call = cluster.publish(b"early", leader, timeout=0.5)
    if call.ok:
        _outlives(cluster, lagging, leader, "n3")
    else:
        # Nothing is acknowledged before both voters know the third.
        cluster.network.heal_all()
        assert cluster.publish(b"late").ok
        assert votes(cluster, "n1", "n2", "n3")


def test_a_new_broker_is_not_taken_for_a_removed_one_by_a_member_that_lags() -> None:
    cluster = born(3, spares=2, settings=replace(NEWEST, message_entries=1))
    add(cluster, "n4")
    cluster.settle()
    leader = cluster.elect().node_id
    lagging = next(node_id for node_id in cluster.founders if node_id != leader)
    cluster.network.cut(lagging, leader, notice_after=None)
    cluster.network.cut(lagging, "n5", notice_after=0.0)
    # What n5 has heard by then is from before its time.
    cluster.network.taps.append(lambda _, receiver, frame: None if _newer(receiver, frame) else frame)
    engine = cluster.start("n5").engine
    assert engine is not None
    new = Member("n5", directory=engine.status().directory, votes=False)
    assert change(cluster, lambda old: old.with_member(new)).ok
    assert cluster.run_until(lambda: configuration(cluster.nodes["n5"]).members != ())
    cluster.network.heal("n5", lagging)
    cluster.run_for(0.1)
    assert cluster.nodes["n5"].failure is None
    assert "n5" not in configuration(cluster.nodes[lagging])


def _newer(receiver: str, frame) -> bool:
    """Whether a frame brings n5 the configuration that names it."""
    return receiver == "n5" and any(b"n5" in entry.command for entry in frame.append.entries)


def test_members_change_while_an_upgrade_waits() -> None:
    """For a day after the last broker got the new release, or longer."""
    settings = replace(NEWEST, max_level=3, upgrade_wait=60.0)
    cluster = SimCluster(3, settings=settings, spares=2, start=False)
    for node_id in cluster.founders:
        cluster.install(node_id, 2)
    cluster.elect()
    assert cluster.run_until(lambda: level(cluster) == 2)
    for node_id in cluster.founders:
        cluster.install(node_id, 3)
    add(cluster, "n4", "n5")
    assert votes(cluster, "n1", "n2", "n3", "n4", "n5")
    old = configuration(cluster.nodes["n1"]).member("n2")
    cluster.wipe("n2")
    cluster.start("n2")
    assert cluster.run_until(lambda: configuration(cluster.elect()).member("n2") != old, 10.0)
    assert votes(cluster, *cluster.ids)
    assert level(cluster) == 2
    assert cluster.run_until(lambda: level(cluster) == 3, 90.0)
    assert votes(cluster, *cluster.ids)


@pytest.mark.parametrize("restarts", [False, True])
def test_an_upgrade_under_a_clock_that_was_ahead_waits_no_longer(restarts: bool) -> None:
    cluster = SimCluster(1, settings=replace(NEWEST, upgrade_wait=3.0), start=False)
    clock = cluster.install("n1", 1).clock
    cluster.elect()
    clock.wall_skew_us += HOUR_US
    cluster.install("n1", 2)
    cluster.run_for(0.5)
    clock.wall_skew_us -= HOUR_US
    if restarts:
        cluster.restart("n1")
    cluster.run_for(2.0)
    assert 0 < cluster.elect().engine.status().level.rises_at_us - clock.wall_us() < 1_500_000
    assert cluster.run_until(lambda: level(cluster) == 2, 1.5)


def test_a_clock_that_is_behind_for_a_moment_does_not_shorten_the_wait() -> None:
    cluster = SimCluster(1, settings=replace(NEWEST, upgrade_wait=3.0), start=False)
    clock = cluster.install("n1", 1).clock
    cluster.elect()
    cluster.install("n1", 2)
    for jump_us in (-HOUR_US, HOUR_US):
        cluster.run_for(0.5)
        clock.wall_skew_us += jump_us
    cluster.run_for(1.5)
    assert level(cluster) == 1
    assert cluster.run_until(lambda: level(cluster) == 2, 1.0)


def test_a_lost_disk_needs_a_majority_of_the_others_only() -> None:
    cluster = born(5)
    assert cluster.publish(b"kept").ok
    cluster.crash("n5")
    cluster.wipe("n4")
    cluster.start("n4")
    old = configuration(cluster.nodes["n1"]).member("n4")
    assert cluster.run_until(lambda: configuration(cluster.elect()).member("n4") != old, 10.0)
    assert votes(cluster, *cluster.ids)
    cluster.settle()
    cluster.check_nothing_lost()


def test_an_old_copy_of_a_data_directory_is_recognised() -> None:
    cluster = born(3)
    assert cluster.publish(b"1").ok
    cluster.restart("n3")
    cluster.settle()
    store = cluster.nodes["n3"].store
    copied = copy.deepcopy(store._tables)
    cluster.restart("n3")
    assert cluster.publish(b"2").ok
    cluster.settle()
    cluster.crash("n3")
    store.wipe()
    store._tables.update(copied)
    cluster.start("n3")
    assert cluster.run_until(lambda: cluster.nodes["n3"].failure is not None)
    assert "older copy" in str(cluster.nodes["n3"].failure)
    cluster.nodes["n3"].failure = None
    cluster.start("n3")
    cluster.run_for(5.0)
    assert votes(cluster, "n1", "n2", "n3")
    cluster.settle()
    cluster.check_nothing_lost()


def test_a_follower_of_a_newer_leader_is_not_taken_for_an_old_copy() -> None:
    """Entries that only one follower confirmed go when others elect: the old leader has not heard of it."""
    cluster = born(5)
    old = cluster.elect()
    follower, *others = (node for node in cluster.followers())
    rest = [node.node_id for node in others]
    cluster.network.partition([old.node_id, follower.node_id], rest, notice_after=None)
    for _ in range(3):
        assert not cluster.publish(b"unconfirmed", old.node_id, timeout=0.05).ok
    cluster.pause(old.node_id)
    assert cluster.run_until(lambda: cluster.leader() in others)
    for node_id in rest:
        cluster.network.heal(follower.node_id, node_id)
    cluster.run_for(1.0)
    cluster.network.reconnect(old.node_id, follower.node_id)
    cluster.run_for(1.0)
    cluster.resume(old.node_id)
    assert follower.failure is None
    cluster.network.heal_all()
    cluster.settle()
    cluster.check_nothing_lost()


def test_a_change_that_was_not_committed_is_taken_back() -> None:
    cluster = born(3, spares=1)
    leader = cluster.elect()
    others = [node_id for node_id in cluster.founders if node_id != leader.node_id]
    cluster.network.partition([leader.node_id], others)
    call = cluster.reconfigure(lambda old: old.with_member(Member("n4", votes=False)), leader.node_id, 0.3)
    assert not call.ok
    assert "n4" in configuration(leader)
    cluster.run_until(lambda: cluster.leader() not in (None, leader))
    cluster.network.heal_all()
    cluster.settle()
    assert all("n4" not in configuration(node) for node in cluster.nodes.values() if node.up)


def test_changes_that_cannot_be() -> None:
    cluster = born(1)
    assert isinstance(change(cluster, lambda old: old.without("n1")).error, InvalidArgumentError)
    two = change(cluster, lambda old: old.with_member(Member("n8")).with_member(Member("n9")))
    assert isinstance(two.error, InvalidArgumentError)
    many = Configuration(tuple(Member(f"n{number}", votes=number == 1) for number in range(1, 40)), 2)
    with pytest.raises(LimitExceededError, match="at most 32 brokers"):
        check_step(configuration(cluster.nodes["n1"]), many)
    old = SimCluster(1)
    old.elect()
    refused = old.reconfigure(lambda old: old.with_member(Member("n2", votes=False)))
    assert isinstance(refused.error, FailedPreconditionError)


@pytest.mark.parametrize("seed", range(8))
def test_members_change_while_nodes_fail(seed: int) -> None:
    """Whatever is cut, killed or wiped, acknowledged entries stay, and no two leaders share a term."""
    cluster = born(3, spares=3, seed=100 + seed)
    rng = random.Random(seed)
    number = 0
    for _ in range(25):
        leader = cluster.leader()
        if leader is None:
            cluster.run_until(lambda: cluster.leader() is not None, 5.0)
            continue
        members = configuration(leader)
        chance = rng.random()
        node_id = rng.choice(cluster.ids)
        if chance < 0.25 and node_id not in members:
            node = cluster.nodes[node_id]
            if not node.up:
                cluster.wipe(node_id)
                node.failure = None
                cluster.start(node_id)
            if node.engine is not None:
                new = Member(node_id, directory=node.engine.status().directory, votes=False)
                cluster.reconfigure(lambda old, new=new: old.with_member(new), timeout=1.0)
        elif chance < 0.45 and len(members.voters) > 2:
            cluster.reconfigure(lambda old, gone=node_id: old.without(gone), timeout=1.0)
        elif chance < 0.65:
            up = [node for node in cluster.nodes.values() if node.up]
            if len(up) > 3:
                cluster.restart(rng.choice(up).node_id)
        elif chance < 0.75:
            cluster.network.partition([node_id], [other for other in cluster.ids if other != node_id])
            cluster.run_for(rng.random())
            cluster.network.heal_all()
        else:
            for _ in range(3):
                if cluster.leader() is not None:
                    number += 1
                    cluster.publish(b"%d" % number, timeout=1.0)
        cluster.run_for(rng.random() * 0.3)
    cluster.run_until(lambda: cluster.leader() is not None, 20.0)
    cluster.run_for(5.0)
    leader = cluster.elect(20.0)
    assert cluster.publish(b"the end").ok
    for node in list(cluster.nodes.values()):
        if node.up and node.node_id not in configuration(leader):
            cluster.crash(node.node_id)
    cluster.settle(20.0)
    cluster.check_nothing_lost()
