"""An absent standby catches up from the log, and costs the active site a bounded amount of space."""

from dataclasses import replace

import pytest

from holdfast.chaos.sim import SimCluster
from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.cluster import events
from holdfast.cluster.configuration import Member
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.storage.port import Table

from .snapshots_kit import installed, publish_in_turn, watch_chunks

SETTINGS = EngineSettings(max_level=LATEST, keep_entries=4, keep_entries_for_laggards=8)
EAST = ["n1", "n2", "n3"]
#: No log is longer than this unless it is kept for a standby.
SHORT = 16


@pytest.fixture(autouse=True)
def _measure_small_logs(monkeypatch):
    monkeypatch.setattr("holdfast.cluster.raft.journal._SAMPLE_BYTES", 500)


def add_standby(sim, name):
    directory = sim.start(name).directory
    member = Member(name, address_of(name), peer_address_of(name), directory, votes=False, site="west")
    assert sim.reconfigure(lambda old: old.with_member(member)).ok


def two_sites(standbys=1, **settings):
    west = ["n4", "n5"][:standbys]
    sites = dict.fromkeys(EAST, "east") | dict.fromkeys(["n4", "n5"], "west")
    sim = SimCluster(3, spares=2, sites=sites, settings=replace(SETTINGS, **settings))
    sim.elect()
    assert sim.run_until(lambda: sim.configuration.active_site == "east")
    for name in west:
        add_standby(sim, name)
        sim.settle()
    publish_in_turn(sim, 20)
    sim.run_for(0.2)
    for name in west:
        sim.nodes[name].events.clear()
    return sim


def log_lengths(sim):
    return [len(sim.nodes[name].engine.core.journal) for name in EAST]


def change_leader(sim):
    old = sim.leader().node_id
    sim.crash(old)
    sim.elect()
    sim.start(old)
    sim.run_for(0.2)


@pytest.mark.parametrize("event", ["nothing", "elections", "hand_overs", "all_restart"])
def test_a_standby_needs_no_snapshot_after_an_outage(event):
    sim = two_sites()
    sim.network.partition(EAST, ["n4"])
    for _ in range(3):
        publish_in_turn(sim, 25)
        if event == "elections":
            change_leader(sim)
        elif event == "hand_overs":
            sim.leader().engine.hand_over("", 1.0)
            sim.run_for(0.5)
        elif event == "all_restart":
            for name in EAST:
                sim.restart(name)
            sim.elect()
    assert min(log_lengths(sim)) > 75
    sim.network.heal_all()
    sim.settle()
    assert not installed(sim.nodes["n4"])
    sim.check_nothing_lost()
    publish_in_turn(sim, 10)
    assert max(log_lengths(sim)) < SHORT


@pytest.mark.parametrize("trouble", [SimCluster.pause, SimCluster.crash])
def test_the_log_for_a_standby_is_given_up_at_its_limit(trouble, caplog):
    sim = two_sites(keep_bytes_for_laggards=40_000, window_messages=4, snapshot_stall=1.0)
    trouble(sim, "n4")
    publish_in_turn(sim, 30, size=1000)
    assert min(log_lengths(sim)) > 30
    publish_in_turn(sim, 15, size=1000)
    sim.run_for(2.0)
    publish_in_turn(sim, 20)
    assert max(log_lengths(sim)) < SHORT
    assert caplog.text.count("the standby n4 lacks more of the log") == 1
    assert events.StandbyLeftBehind("n4") in sim.leader().events
    sim.restart("n4")
    sim.settle()
    sim.check_nothing_lost()


def test_a_standby_that_is_lost_does_not_cost_another_one_its_log():
    sim = two_sites(standbys=2, keep_bytes_for_laggards=20_000)
    sim.crash("n5")
    publish_in_turn(sim, 30, size=1000)
    sim.crash("n4")
    publish_in_turn(sim, 30)
    change_leader(sim)
    publish_in_turn(sim, 10)
    standby = sim.start("n4")
    sim.settle()
    assert not installed(standby)


def test_a_new_leader_has_the_log_for_the_slowest_standby():
    sim = two_sites(standbys=2)
    sim.crash("n4")
    publish_in_turn(sim, 30)
    change_leader(sim)
    standby = sim.start("n4")
    sim.settle()
    assert not installed(standby)


def test_one_snapshot_suffices_for_a_standby_although_the_log_outgrows_its_limit_meanwhile():
    sim = two_sites(
        standbys=0, snapshot_chunk_bytes=1000, snapshot_window_bytes=2000, keep_bytes_for_laggards=5000
    )
    publish_in_turn(sim, 30, size=1000)
    chunks = watch_chunks(sim)
    sim.network.slow_down(sim.leader().node_id, "n4", (0.025, 0.025))
    add_standby(sim, "n4")
    assert sim.run_until(lambda: len(chunks) > 20)
    publish_in_turn(sim, 15, size=1000)
    sim.settle()
    assert len({chunk.snapshot_id for chunk in chunks}) == 1


def test_full_brokers_free_the_log_of_a_standby_without_any_write():
    sim = two_sites(trim_rows_per_turn=8)
    sim.crash("n4")
    publish_in_turn(sim, 60)
    for name in EAST:
        sim.nodes[name].engine.core.commit_store()
        sim.nodes[name].store.disk_free = SETTINGS.storage_reserve - 1
    sim.run_for(2.0)
    assert max(len(sim.nodes[name].store.keys(Table.JOURNAL)) for name in EAST) < SHORT


def test_removing_an_absent_standby_frees_its_log():
    sim = two_sites()
    sim.crash("n4")
    publish_in_turn(sim, 30)
    assert sim.reconfigure(lambda old: old.without("n4")).ok
    publish_in_turn(sim, 5)
    assert max(log_lengths(sim)) < SHORT


def test_a_frozen_standby_takes_bounded_memory(monkeypatch):
    monkeypatch.setattr("holdfast.cluster.raft.journal._CACHE_ENTRIES", 20)
    sim = two_sites(window_messages=4)
    leader, standby = sim.leader(), sim.nodes["n4"]
    sim.pause("n4")
    monkeypatch.setattr(
        type(leader.transport), "backlog", lambda _, name: len(standby.transport.inbox) * (name == "n4")
    )
    publish_in_turn(sim, 50)
    sim.run_for(2.0)
    assert len(standby.transport.inbox) < 10
    assert len(leader.engine.core.journal._cache) == 20
    sim.resume("n4")
    sim.settle()
    assert not installed(standby)
    sim.check_nothing_lost()


def test_a_frozen_standby_costs_no_frame_for_each_commit():
    sim = two_sites(window_messages=4)
    sim.pause("n4")
    publish_in_turn(sim, 5)
    inbox = sim.nodes["n4"].transport.inbox
    before, began = len(inbox), sim.world.now
    publish_in_turn(sim, 50)
    assert len(inbox) - before <= 2 + (sim.world.now - began) / SETTINGS.heartbeat


def test_the_first_snapshot_of_a_new_standby_continues_after_a_broken_link():
    """The new broker knows no members yet, so it forgets its leader together with the link."""
    sim = two_sites(standbys=0, snapshot_chunk_bytes=1000, snapshot_window_bytes=2000)
    publish_in_turn(sim, 30, size=1000)
    chunks, leader = watch_chunks(sim), sim.leader().node_id
    sim.network.slow_down(leader, "n4", (0.025, 0.025))
    add_standby(sim, "n4")
    assert sim.run_until(lambda: len(chunks) > 15)
    sim.network.reconnect(leader, "n4")
    sim.settle()
    assert len({chunk.snapshot_id for chunk in chunks}) == 1
    sim.check_nothing_lost()
