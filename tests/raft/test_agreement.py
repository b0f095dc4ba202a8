"""A broker whose state a majority contradicts stops serving and leading; without a majority, nobody stops."""

import logging
from dataclasses import replace
from itertools import count
from unittest.mock import Mock

import pytest

from holdfast.chaos.alarms import find_alarms
from holdfast.chaos.sim import SimCluster
from holdfast.chaos.sim.cluster import SimCall
from holdfast.chaos.sim.sites import two_sites
from holdfast.cluster import events, promotion
from holdfast.cluster.configuration import Member
from holdfast.cluster.engine import EngineSettings
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.agreement import Agreement
from holdfast.cluster.raft.messages import Command
from holdfast.cluster.recovery import recover, warn_of_divergence
from holdfast.cluster.state.machine import StateMachine
from holdfast.common.feature_levels import STATE_HASHES
from holdfast.storage import state_hash, topics
from holdfast.storage.damage import MOVE_ASIDE, DamagedRowError, DivergedError
from holdfast.storage.journal import EntryKind
from holdfast.storage.port import Table
from holdfast.v1 import peer_pb2
from holdfast.v1.peer_pb2 import PeerFrame
from tests.support.replica_kit import create

from .members_kit import add

#: The manual promises the verdict within this many heartbeats after a majority has applied the entry.
SOON = 6 * EngineSettings().heartbeat
NAMES = (f"t{number}" for number in count())


def begin(nodes=3, max_level=LATEST, spares=0, **settings):
    settings = EngineSettings(max_level=max_level, **settings)
    sim = SimCluster(nodes, seed=4, settings=settings, machine=StateMachine, spares=spares)
    sim.elect()
    sim.run_for(3.0)
    assert write(sim).ok
    sim.settle()
    return sim


def propose(sim):
    leader = sim.elect()
    call = SimCall(b"", leader.node_id, sim.world.now)
    leader.engine.propose(create(next(NAMES)), call, sim.world.now + 5)
    return call


def write(sim):
    """Create a topic, whose rows depend on the stored id of the next topic."""
    call = propose(sim)
    sim.run_until(lambda: call.done is not None, 6)
    return call


def spoil(node, ids=1):
    """Let a node give other ids to its next topics. Nothing shows that before a topic is created."""
    for _ in range(ids):
        topics.take_id(node.store.writer())
    node.engine.core.commit_store()


def diverge(sim, node):
    spoil(node)
    assert write(sim).ok
    assert sim.run_until(lambda: not node.up or node.engine.core.divergence, SOON)


def stopped(sim):
    return [node.node_id for node in sim.nodes.values() if node.failure is not None]


def hash_of(node):
    with node.store.read() as reader:
        return state_hash.read(reader)


def restart(sim, node):
    node.failure = None
    return sim.restart(node.node_id)


@pytest.mark.quick
@pytest.mark.parametrize("leads", [False, True])
def test_a_contradicted_broker_exits_and_its_refill_agrees(leads):
    sim = begin()
    node = sim.leader() if leads else sim.followers()[0]
    diverge(sim, node)
    assert not node.up or (node.progress.fence and not node.engine.core.leading)
    sim.run_for(0.3)
    assert (stopped(sim), type(node.failure)) == ([node.node_id], DivergedError)
    assert write(sim).ok
    assert sim.leader().engine.status().diverged == (node.node_id,)

    restart(sim, node)
    assert "serves no clients" in node.progress.fence, "the broker must refuse calls before its first turn"
    sim.run_for(2.0)
    assert MOVE_ASIDE in str(node.failure)

    sim.wipe(node.node_id)
    restart(sim, node)
    sim.run_for(5.0)
    assert write(sim).ok
    sim.run_for(1.0)
    assert (stopped(sim), sim.leader().engine.status().diverged) == ([], ())
    assert hash_of(node) == hash_of(sim.leader()) != state_hash.EMPTY


def test_the_leader_hears_of_a_verdict_that_falls_between_two_heartbeats():
    sim = begin(batch_interval=0)
    node, leader = sim.followers()[0], sim.leader()
    assert write(sim).ok
    sim.run_for(0.005)
    node.engine.core.agreement._take_verdict(node.engine.core.applied_index)
    # The ack of this entry reports damage, so the next heartbeat already lets the broker exit.
    leader.engine.propose(create("next"), SimCall(b"", leader.node_id, sim.world.now), sim.world.now + 5)
    sim.run_for(0.3)
    assert (stopped(sim), leader.engine.status().diverged) == ([node.node_id], (node.node_id,))


def test_the_reply_to_a_frame_of_a_past_term_tells_the_whole_condition():
    # Its sender may lead again by now, and would let the broker exit on its report of damage.
    sim = begin()
    core, leader = sim.followers()[0].engine.core, sim.leader()
    core.agreement._take_verdict(core.applied_index)
    core.sender.hold, core.rejoin = Mock(), Mock(joining=True, uncounted=True)
    assert not core.heed_leader(core.followers[leader.node_id], PeerFrame(term=core.term - 1), sim.world.now)
    reply = core.sender.hold.call_args.args[1].append_reply
    assert (bool(reply.damage), reply.diverged, reply.joining, reply.uncounted) == (True, True, True, True)


@pytest.mark.parametrize("leads", [False, True])
def test_the_verdict_comes_while_entries_keep_arriving(leads):
    sim = begin(batch_interval=0.02)
    node = sim.leader() if leads else sim.followers()[0]
    sim.network.slow_down(sim.leader().node_id, sim.followers()[1].node_id, (0.004, 0.009))
    spoil(node)
    began = sim.world.now
    while node.up and not node.engine.core.divergence:
        propose(sim)
        sim.run_for(0.003)
        assert sim.world.now - began < SOON
    sim.run_for(3.0)
    assert stopped(sim) == [node.node_id]


def test_a_broker_that_was_down_during_the_entry_is_judged_on_an_idle_cluster():
    sim = begin()
    node = sim.followers()[0]
    spoil(node)
    sim.crash(node.node_id)
    assert write(sim).ok
    sim.start(node.node_id)
    sim.run_for(2.0)
    assert stopped(sim) == [node.node_id]


def test_a_follower_that_never_catches_up_is_judged_too():
    sim = begin()
    node = sim.followers()[0]
    spoil(node)
    core = node.engine.core
    # This follower applies only what was committed a hundred entries ago.
    apply = core._SyncObj__applyLogEntries
    core.settings = replace(core.settings, apply_entries=1)
    core._SyncObj__applyLogEntries = lambda: core.commit_index > core.applied_index + 100 and apply()
    core.next_wakeup = lambda now: now + 0.01
    for _ in range(200):
        propose(sim)
        sim.run_for(0.01)
    assert stopped(sim) == [node.node_id]


def test_a_standby_that_differs_exits_and_cannot_outvote_the_voters():
    sim = two_sites(1, 2, machine=StateMachine)
    for node_id in ("n2", "n3"):
        spoil(sim.nodes[node_id])
    assert write(sim).ok
    sim.run_for(1.0)
    assert stopped(sim) == ["n2", "n3"]


def test_a_standby_tells_its_leader_before_it_exits():
    # Otherwise no running broker knows of the difference, so neither the alert nor `doctor` reports it.
    sim = two_sites(1, 1, machine=StateMachine)
    node = sim.nodes["n2"]
    diverge(sim, node)
    sim.run_for(0.3)
    assert (stopped(sim), sim.leader().engine.status().diverged) == (["n2"], ("n2",))
    sim.restart("n1")
    sim.elect()
    restart(sim, node)
    sim.run_for(1.0)
    assert (stopped(sim), sim.leader().engine.status().diverged) == (["n2"], ("n2",))
    sim.crash("n1")
    restart(sim, node)
    sim.run_for(3.0)
    assert MOVE_ASIDE in str(node.failure), "it must not wait for a leader for ever"


def test_a_diverged_learner_gets_no_vote():
    sim = begin(spares=1)
    add(sim, "n4")
    sim.run_for(3.0)
    core = sim.leader().engine.core
    learner = core.followers["n4"]
    assert (learner.votes, core.automatic_changes.has_caught_up(learner.member)) == (False, True)
    spoil(sim.nodes["n4"])
    assert write(sim).ok
    assert sim.run_until(lambda: learner.diverged, SOON)
    assert (learner.connected, core.automatic_changes.has_caught_up(learner.member)) == (True, False)


def test_two_of_five_exit_whether_or_not_they_agree():
    sim = begin(5)
    odd = [sim.leader(), sim.followers()[0]]
    for node in odd:
        spoil(node)
    assert write(sim).ok
    sim.run_for(5.0)
    assert stopped(sim) == sorted(node.node_id for node in odd)
    assert write(sim).ok


@pytest.mark.parametrize(("voters", "down"), [(2, 0), (3, 0), (3, 1)])
def test_nobody_stops_unless_a_majority_agrees(voters, down, caplog):
    sim = begin(voters)
    for ids, node in enumerate(sim.followers(), start=1):
        spoil(node, ids)
    if down:
        sim.crash(sim.followers()[0].node_id)
    assert write(sim).ok
    sim.run_for(10.0)
    assert write(sim).ok
    assert stopped(sim) == []
    assert "no majority of the voters agrees" in sim.leader().engine.status().state_difference
    assert caplog.text.count("no majority of the voters agrees") == 1


@pytest.mark.parametrize("follows_advice", [False, True])
def test_a_voter_that_returns_by_a_full_copy_sides_with_the_leader(follows_advice):
    sim = begin(keep_entries=2, keep_entries_for_laggards=2)
    odd, (trusted, away) = sim.leader(), sim.followers()
    sim.crash(away.node_id)
    spoil(odd)
    for _ in range(20):
        assert write(sim).ok
    sim.run_for(2.0)
    advice = odd.engine.status().state_difference
    assert advice.index("let it lead") < advice.index("every voter that is down")
    if follows_advice:
        odd.engine.hand_over(trusted.node_id, 2.0)
        sim.run_for(2.0)
    sim.start(away.node_id)
    sim.run_for(3.0)
    assert stopped(sim) == [(odd if follows_advice else trusted).node_id]


def test_a_third_voter_decides_between_two():
    sim = begin(2, spares=1)
    (odd,) = sim.followers()
    spoil(odd)
    assert write(sim).ok
    sim.run_for(2.0)
    add(sim, "n3")
    sim.run_for(5.0)
    assert (stopped(sim), sim.leader().engine.status().state_difference) == ([odd.node_id], "")


def test_two_upgraded_brokers_do_not_outvote_the_third(caplog):
    sim = begin(release="1.4.0")
    sim.settings = replace(sim.settings, release="1.4.1")
    for node_id in ("n1", "n2"):
        spoil(sim.restart(node_id))
    sim.run_for(3.0)
    assert write(sim).ok
    sim.run_for(10.0)
    assert stopped(sim) == []
    assert "run different releases" in sim.nodes["n3"].engine.status().state_difference
    assert caplog.text.count("run different releases") == 1
    # The report has warned of this.
    sim.restart("n3")
    sim.run_for(3.0)
    assert stopped(sim) == ["n3"]


def test_a_result_from_before_another_release_has_connected_does_not_stop_it():
    sim = begin(release="1.4.0")
    sim.crash("n3")
    sim.settings = replace(sim.settings, release="1.4.1")
    for node_id in ("n1", "n2"):
        spoil(sim.restart(node_id))
    assert write(sim).ok
    sim.run_for(1.0)
    # The leader has never heard from n3. It repeats its last result for as long as its next check waits.
    sim.crash(next(iter({"n1", "n2"} - {sim.leader().node_id})))
    sim.run_for(0.1)
    sim.settings = replace(sim.settings, release="1.4.0")
    core = sim.start("n3").engine.core
    sim.run_for(3.0)
    assert (core.divergence, "run different releases" in core.agreement.difference) == ("", True)


def needed(**settings):
    """Return a cluster whose majority needs a diverged voter, that voter, and the voter that is down."""
    sim = begin(**settings)
    node, other = sim.followers()
    diverge(sim, node)
    sim.run_for(0.5)
    sim.crash(other.node_id)
    return sim, node, other


def test_a_needed_voter_only_votes_and_stores_the_log(caplog):
    sim, node, other = needed()
    restart(sim, node).events.clear()
    applied = node.engine.core.applied_index
    sim.restart(next(iter({*sim.ids} - {node.node_id, other.node_id})))
    for _ in range(3):
        assert write(sim).ok
        sim.leader().engine.hand_over(node.node_id, 2.0)
        sim.run_for(3.0)
    status = node.engine.status()
    assert (status.applied_index, status.accepting_writes) == (applied, False)
    assert status.last_log_index == sim.leader().engine.status().last_log_index
    assert not any(isinstance(it, events.ElectionStarted) for it in node.events)
    assert "only votes and stores the log" in caplog.text

    sim.start(other.node_id)
    sim.run_for(3.0)
    assert stopped(sim) == [node.node_id]


def test_the_cluster_waits_rather_than_follow_a_diverged_voter_and_says_so(caplog):
    sim, node, behind = needed()
    restart(sim, node)
    leader = sim.elect()
    assert write(sim).ok
    sim.crash(leader.node_id)
    sim.start(behind.node_id)
    turns = sim.steps
    sim.run_for(20.0)
    assert sim.leader() is None
    assert sim.steps - turns < 5_000, "a voter that may not stand must not spin"
    assert caplog.text.count("this broker must not lead") == 1
    sim.start(leader.node_id)
    assert write(sim).ok


def trimmed_behind_it():
    """Return a cluster whose log no longer has what its diverged voter, which is down, needs."""
    sim = begin(keep_entries=2, keep_entries_for_laggards=2)
    node = sim.followers()[0]
    diverge(sim, node)
    sim.run_for(1.0)
    for _ in range(300):
        assert write(sim).ok
    assert sim.leader().engine.core.journal.base_index > 100
    return sim, node


def test_no_full_copy_replaces_a_diverged_state_that_nobody_needs():
    sim, node = trimmed_behind_it()
    before = hash_of(node)
    restart(sim, node)
    sim.run_for(3.0)
    assert (MOVE_ASIDE in str(node.failure), hash_of(node)) == (True, before)


def test_a_needed_voter_takes_a_full_copy_and_keeps_its_verdict():
    sim, node = trimmed_behind_it()
    sim.crash(sim.followers()[0].node_id)
    restart(sim, node)
    sim.run_for(5.0)
    assert write(sim).ok
    assert restart(sim, node).progress.fence


def test_a_diverged_voter_gives_no_index_row_for_a_repair():
    sim, node, _ = needed()
    core = restart(sim, node).engine.core
    core.store.writer().put(Table.INDEX, b"key", b"row")
    sent = []
    core.sender.send = lambda _, frame: sent.append(frame.row_reply)
    request = peer_pb2.PeerFrame(row_request=peer_pb2.RowRequest(id=7, index_key=b"key"))
    core.repair.on_request(next(iter(core.followers.values())), request, sim.world.now)
    assert sent == [peer_pb2.RowReply(id=7)]


def test_a_diverged_voter_gives_no_entry_that_its_vacuum_has_stripped():
    # Its own index rows have decided which batches the entry keeps.
    sim, node, _ = needed()
    core = restart(sim, node).engine.core
    sent = []
    core.sender.send = lambda _, frame: sent.append(frame.row_reply.found)
    request = peer_pb2.PeerFrame(row_request=peer_pb2.RowRequest(id=7, index=2))
    for kind in (EntryKind.COMMAND, EntryKind.STRIPPED):
        core.journal.verified = lambda index, kind=kind: (Command(kind, (2).to_bytes(8)), index, 1)
        core.repair.on_request(next(iter(core.followers.values())), request, sim.world.now)
    assert sent == [True, False]


def test_a_recovery_accepts_the_state_after_a_warning_and_new_brokers_copy_it():
    sim = begin(spares=1)
    node = sim.followers()[0]
    diverge(sim, node)
    sim.run_for(1.0)
    for node_id in sim.ids:
        sim.crash(node_id)
    node.store.power = "on"
    assert "this state becomes the cluster's" in warn_of_divergence(node.store.writer(), node.node_id)
    recover(node.store.writer(), Member(node.node_id, directory=b"d" * 16), b"h" * 16)
    node.store.commit()
    assert warn_of_divergence(node.store.writer(), node.node_id) == ""
    sim._applied.clear()
    assert not restart(sim, node).engine.core.divergence
    assert write(sim).ok
    add(sim, "n4")
    assert write(sim).ok
    sim.run_for(3.0)
    assert (stopped(sim), hash_of(sim.nodes["n4"])) == ([], hash_of(node))


def test_a_promotion_accepts_the_state_of_a_diverged_standby():
    sim = two_sites(1, 1, machine=StateMachine)
    node = sim.nodes["n2"]
    diverge(sim, node)
    sim.run_for(1.0)
    sim.crash("n1")
    node.store.power = "on"
    writer = node.store.writer()
    promotion.promote(writer, promotion.plan(writer, "n2"), b"d" * 16, b"h" * 16)
    node.store.commit()
    restart(sim, node)
    assert write(sim).ok


def test_an_announcement_does_not_outlast_its_leaders_term():
    # After a promotion, the entry at an announced index can be another one.
    sim = begin()
    node, leader = sim.followers()[0], sim.leader()
    ahead = peer_pb2.AgreedState(index=node.engine.core.applied_index + 1, hash=b"other...", is_binding=True)
    sim.crash(leader.node_id)
    sim.run_for(0.002)
    node.engine.core.agreement.hear(peer_pb2.StateCheck(index=ahead.index, agreed=ahead))
    assert write(sim).ok
    sim.run_for(1.0)
    assert stopped(sim) == []


def test_a_damaged_hash_is_damage_and_no_vote():
    sim = begin()
    node = sim.followers()[0]
    node.engine.core.commit_store()
    assert node.store.damage(Table.CLUSTER, b"hash", 1)
    restart(sim, node)
    sim.run_for(2.0)
    assert isinstance(node.failure, DamagedRowError)
    assert stopped(sim) == [node.node_id]


def test_nothing_is_compared_below_the_level(monkeypatch):
    monkeypatch.setattr(Agreement, "hear", lambda *_: pytest.fail("a check below its level"))
    sim = begin(max_level=STATE_HASHES.level - 1)
    assert hash_of(sim.leader()) == state_hash.EMPTY


def test_an_idle_cluster_writes_nothing_for_its_checks(caplog):
    sim = begin()
    sim.run_for(1.0)
    for node in sim.nodes.values():
        node.events.clear()
    sim.run_for(5.0)
    turns = [it for node in sim.nodes.values() for it in node.events if isinstance(it, events.TurnCompleted)]
    assert turns
    assert not any(turn.flushed for turn in turns)
    assert not [it for it in caplog.records if it.levelno >= logging.WARNING]


@pytest.mark.parametrize(
    ("voters", "release", "differs"), [(3, "", False), (3, "", True), (2, "", True), (3, "9.9.9", True)]
)
def test_the_drills_find_each_kind_of_alarm_in_a_log(tmp_path, caplog, voters, release, differs):
    sim = begin(voters)
    node = sim.followers()[0]
    if release:
        sim.settings = replace(sim.settings, release=release)
        sim.restart(node.node_id)
    if differs:
        spoil(node)
    assert write(sim).ok
    sim.run_for(3.0)
    (tmp_path / "second").mkdir()
    (tmp_path / "second" / "n2.log").write_text(f"started\n{caplog.text}stopped\n")
    assert [alarm.partition(":")[0] for alarm in find_alarms(tmp_path)] == ["second/n2.log"] * differs
