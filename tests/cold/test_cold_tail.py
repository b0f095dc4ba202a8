"""A follower deletes a cold tail that conflicts with the leader's log only after a thread has loaded it."""

from concurrent.futures import Future

from holdfast.chaos.sim import SimCluster
from holdfast.cluster.raft.disk_reads import DiskReads
from holdfast.cluster.raft.followers import Follower

TAIL = 150


def deposed_leader():
    """Return a cluster, its stalls, and a former leader that returns with a cold uncommitted tail."""
    sim, stalls = SimCluster(3, seed=1, start=False), []
    # Loaded pages leave the cache again within two heartbeats.
    sim.charge_reads(0.1, stalls.append)
    for node_id in sim.ids:
        sim.start(node_id)
    old = sim.elect()
    sim.settle()
    sim.network.partition([old.node_id], [each for each in sim.ids if each != old.node_id])
    for _ in range(TAIL):
        sim.propose(b"uncommitted", old.node_id)
        sim.run_for(0.002)
    log = old.engine.core.journal
    assert log.last_index - old.engine.core.commit_index > TAIL / 2
    sim.crash(old.node_id)
    assert sim.publish(b"committed", sim.elect().node_id).ok
    old.store.cold.evict()
    sim.network.heal_all()
    return sim, stalls, sim.start(old.node_id)


def hold_load(monkeypatch):
    monkeypatch.setattr(DiskReads, "load_tail", lambda *_: load)
    load = Future()
    return load


def test_the_engine_does_not_wait_for_a_cold_tail():
    sim, stalls, old = deposed_leader()
    sim.settle()
    assert (old.values(), stalls) == ([b"committed"], [])


def test_a_follower_confirms_nothing_beyond_the_conflict_and_follows_its_leader_meanwhile(monkeypatch):
    load = hold_load(monkeypatch)
    sim, _, old = deposed_leader()
    leader = sim.leader()
    term = leader.engine.core.term
    sim.pause(next(each for each in sim.ids if each not in (old.node_id, leader.node_id)))
    assert not sim.publish(b"waits", leader.node_id, timeout=3).ok
    assert (sim.leader(), leader.engine.core.term) == (leader, term)
    load.set_result(None)
    assert sim.run_until(lambda: old.values() == [b"committed", b"waits"], 0.5)


def test_a_leader_sends_no_entries_again_until_the_tail_is_loaded(monkeypatch):
    load, frames, sent = hold_load(monkeypatch), [], Follower.sent
    sim, _, old = deposed_leader()
    sim.run_for(0.3)
    assert sim.publish(b"later", sim.leader().node_id).ok
    monkeypatch.setattr(Follower, "sent", lambda *args: (frames.append(args), sent(*args)))
    sim.run_for(0.3)
    assert frames == []
    load.set_result(None)
    assert sim.run_until(lambda: old.values() == [b"committed", b"later"], 0.5)


def test_a_load_that_ends_late_deletes_no_entries_that_have_replaced_the_tail(monkeypatch):
    load = hold_load(monkeypatch)
    sim, _, old = deposed_leader()
    sim.run_for(0.5)
    core = old.engine.core
    core.journal.deleteEntriesFrom(core.commit_index + 1 - core.journal.base_index)
    sim.settle()
    load.set_result(None)
    assert sim.publish(b"later", old.node_id).ok
    sim.settle()
    assert old.values() == [b"committed", b"later"]


def test_a_conflict_with_a_former_leader_deletes_nothing(monkeypatch):
    hold_load(monkeypatch).set_result(None)
    sim = SimCluster(3, seed=1)
    assert sim.publish(b"confirmed", sim.elect().node_id).ok
    sim.settle()
    follower = sim.followers()[0]
    core = follower.engine.core
    assert core.cold_tail.puts_off(core.journal.last_index, core.term - 1)
    assert sim.publish(b"later", follower.node_id).ok
    sim.settle()
    assert follower.values() == [b"confirmed", b"later"]
