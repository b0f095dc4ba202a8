"""What an engine says of room, leader and followers: metrics rest on it."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim import SimCluster, SimNode
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.cluster.results import EngineStatus
from holdfast.errors import StorageFullError
from holdfast.storage.port import Usage

MIB = 1 << 20


def status(node: SimNode) -> EngineStatus:
    assert node.engine is not None
    return node.engine.status()


def test_status_reports_no_room_while_only_large_publishes_are_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sim = SimCluster(3, seed=31, settings=EngineSettings(storage_reserve=2 * MIB, follower_reserve=MIB))
    leader = sim.elect()
    free = 10**12
    for node in sim.nodes.values():
        monkeypatch.setattr(node.store, "usage", lambda: Usage(0, 10**12, free))
    sim.run_for(0.3)
    assert status(leader).has_room
    free = 2 * MIB + 20_000
    sim.run_for(0.3)
    assert sim.publish(b"small").ok
    assert status(leader).has_room
    assert isinstance(sim.publish(bytes(100_000)).error, StorageFullError)
    sim.run_for(0.3)
    assert sim.publish(b"small").ok
    assert not status(leader).has_room
    assert status(leader).accepting_writes
    free = 2 * MIB + 200_000
    sim.run_for(0.3)
    assert status(leader).has_room


def test_status_reports_no_room_while_all_publishes_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = SimCluster(3, seed=32)
    sim.elect()
    for node in sim.nodes.values():
        monkeypatch.setattr(node.store, "usage", lambda: Usage(0, 10**12, 200 * MIB))
    sim.run_for(0.5)
    assert not status(sim.elect()).has_room


def test_without_a_majority_there_is_room_and_no_leader() -> None:
    sim = SimCluster(3, seed=33)
    leader = sim.elect()
    for node in sim.followers():
        sim.crash(node.node_id)
    sim.run_for(3.0)
    assert (status(leader).has_room, status(leader).leader_id) == (True, None)
    assert not status(leader).accepting_writes


def test_a_peer_has_confirmed_nothing_until_it_answers_this_leader() -> None:
    sim = SimCluster(3, seed=34)
    old = sim.elect()
    for number in range(20):
        assert sim.publish(b"%d" % number).ok
    sim.crash(old.node_id)
    new = sim.elect()
    sim.run_for(0.3)
    confirmed = {peer.node_id: peer.confirmed_index for peer in status(new).peers}
    assert confirmed.pop(old.node_id) is None
    assert set(confirmed.values()) == {status(new).last_log_index}
    sim.restart(old.node_id)
    sim.settle()
    sim.run_for(0.3)
    assert {peer.confirmed_index for peer in status(new).peers} == {status(new).last_log_index}


def test_a_broker_with_a_wiped_disk_is_behind_by_the_whole_log() -> None:
    sim = SimCluster(3, seed=35)
    leader = sim.elect()
    assert sim.publish(b"x").ok
    lost = sim.followers()[0].node_id
    sim.wipe(lost)
    sim.restart(lost)
    seen: list[int | None] = []
    while not seen or seen[-1] != status(leader).last_log_index:
        sim.run_for(0.001)
        seen += [peer.confirmed_index for peer in status(leader).peers if peer.node_id == lost]
    assert 0 in seen
