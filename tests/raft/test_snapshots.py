"""A follower that the log no longer reaches gets the whole state."""

from __future__ import annotations

from dataclasses import replace

import google_crc32c
import pytest

from holdfast.chaos.sim import SimCluster, SimNode
from holdfast.chaos.sim.faults.storm import SHORT_LOG
from holdfast.cluster import events
from holdfast.storage.memory_store import MemoryStore
from holdfast.v1 import peer_pb2

from .snapshots_kit import far_behind, installed, watch_chunks


@pytest.mark.parametrize("seed", range(3))
def test_follower_far_behind_gets_a_snapshot(seed: int) -> None:
    sim = SimCluster(3, seed=seed, settings=SHORT_LOG)
    node = far_behind(sim)
    sim.start(node.node_id)
    sim.settle()
    assert len(installed(node)) == 1
    sim.check_nothing_lost()
    # And it takes part as before.
    other = next(n for n in sim.followers() if n is not node)
    sim.crash(other.node_id)
    assert sim.publish(b"with the newcomer").ok
    sim.restart(node.node_id)
    sim.settle()
    sim.check_nothing_lost()


def test_a_follower_without_room_for_a_snapshot_keeps_its_reserve() -> None:
    settings = replace(SHORT_LOG, follower_reserve=1 << 20)
    sim = SimCluster(3, seed=6, settings=settings)
    node = far_behind(sim)
    sim.start(node.node_id)
    node.store.disk_free = (1 << 20) + 100_000  # less than the state takes
    sim.run_for(3.0)
    assert node.up
    assert not installed(node)
    leader = sim.leader()
    assert leader is not None
    reasons = {e.reason for e in leader.events if isinstance(e, events.SnapshotAborted)}
    assert reasons == {"refused"}
    assert sim.publish(b"the others go on").ok
    node.store.disk_free = 1 << 40
    sim.settle()
    assert len(installed(node)) == 1
    sim.check_nothing_lost()


def test_publishing_goes_on_while_a_snapshot_is_sent() -> None:
    sim = SimCluster(3, seed=4, settings=SHORT_LOG)
    node = far_behind(sim)
    sim.network.bandwidth = 200_000
    sim.start(node.node_id)
    leader = sim.elect()
    for i in range(50):
        assert sim.publish(b"during-%d" % i).ok
    assert sim.leader() is leader
    sim.settle(limit=30)
    assert installed(node)
    sim.check_nothing_lost()


def test_lost_chunks_are_sent_again() -> None:
    sim = SimCluster(3, seed=6, settings=SHORT_LOG)
    node = far_behind(sim)
    dropped = 0

    def lose_some(sender: str, receiver: str, frame: peer_pb2.PeerFrame) -> peer_pb2.PeerFrame | None:
        nonlocal dropped
        if frame.WhichOneof("body") == "snapshot_chunk" and sim.world.rng.random() < 0.3:
            dropped += 1
            return None
        return frame

    sim.network.taps.append(lose_some)
    sim.start(node.node_id)
    sim.settle(limit=60)
    assert dropped
    assert installed(node)
    sim.check_nothing_lost()


def test_transfer_begins_anew_with_a_new_leader() -> None:
    sim = SimCluster(3, seed=6, settings=SHORT_LOG)
    node = far_behind(sim)
    sim.network.bandwidth = 100_000
    sim.start(node.node_id)
    leader = sim.elect()
    sim.run_for(0.5)
    assert not installed(node)
    sim.crash(leader.node_id)
    sim.run_for(1.0)
    sim.start(leader.node_id)
    sim.network.bandwidth = None
    sim.settle(limit=30)
    assert installed(node)
    sim.check_nothing_lost()


def test_a_snapshot_that_does_not_load_halts_and_acks_nothing() -> None:
    sim = SimCluster(3, seed=8, settings=SHORT_LOG)
    node = far_behind(sim)
    replies: list[peer_pb2.SnapshotReply] = []

    def spoil(sender: str, receiver: str, frame: peer_pb2.PeerFrame) -> peer_pb2.PeerFrame:
        kind = frame.WhichOneof("body")
        if kind == "snapshot_chunk" and frame.snapshot_chunk.data:
            # Whole by its CRC, and still not a snapshot.
            data = b"z" * len(frame.snapshot_chunk.data)
            frame.snapshot_chunk.data = data
            frame.snapshot_chunk.crc32c = google_crc32c.value(data)
        if kind == "snapshot_reply":
            replies.append(frame.snapshot_reply)
        return frame

    sim.network.taps.append(spoil)
    sim.start(node.node_id)
    assert sim.run_until(lambda: node.failure is not None)
    assert not node.up
    assert not any(reply.installed for reply in replies)
    # Its own state is as it was: without the damage it recovers.
    sim.network.taps.clear()
    sim.start(node.node_id)
    sim.settle()
    sim.check_nothing_lost()


def test_wiped_follower_is_rebuilt() -> None:
    sim = SimCluster(3, seed=9, settings=SHORT_LOG)
    node = far_behind(sim)
    assert isinstance(node.store, MemoryStore)
    node.store = type(node.store)(node.clock, sim.world.rng)
    sim.start(node.node_id)
    sim.settle()
    assert installed(node)
    sim.check_nothing_lost()


def begin_slow_transfer(sim: SimCluster) -> SimNode:
    """Return a follower that has begun to receive a snapshot over a slow link."""
    node = far_behind(sim)
    sim.network.bandwidth = 200_000
    sim.start(node.node_id)
    sim.run_for(0.3)
    assert not installed(node)
    return node


SMALL_CHUNKS = replace(SHORT_LOG, snapshot_chunk_bytes=4096, snapshot_window_bytes=8192)


def log_length(sim: SimCluster) -> int:
    status = sim.leader().engine.status()
    return status.last_log_index - status.first_log_index + 1


def test_one_snapshot_suffices_though_the_log_outgrows_its_limit_during_the_transfer() -> None:
    sim = SimCluster(3, seed=1, settings=replace(SMALL_CHUNKS, message_entries=1, window_messages=2))
    node = begin_slow_transfer(sim)
    longest = 0
    for number in range(200):
        assert sim.publish(b"%d" % number).ok
        sim.run_for(0.01)
        longest = max(longest, log_length(sim))
    assert longest > 3 * SHORT_LOG.keep_entries_for_laggards
    assert len(installed(node)) == 1
    assert sim.leader().engine.status().applied_index - node.engine.status().applied_index < 5
    assert log_length(sim) <= SHORT_LOG.keep_entries_for_laggards


@pytest.mark.parametrize("trouble", ["follower_dies", "too_many_bytes", "little_space"])
def test_the_log_that_is_kept_for_a_snapshot_is_bounded(trouble: str, monkeypatch) -> None:
    monkeypatch.setattr("holdfast.cluster.raft.journal._SAMPLE_BYTES", 1000)
    settings = replace(SMALL_CHUNKS, keep_bytes_for_laggards=10_000, snapshot_stall=3.0)
    sim = SimCluster(3, seed=1, settings=settings)
    node = begin_slow_transfer(sim)
    sim.pause(node.node_id)
    sim.network.bandwidth = 1e9
    for _ in range(50):
        assert sim.publish(b"x" * 500).ok
    assert log_length(sim) > 50
    if trouble == "follower_dies":
        sim.crash(node.node_id)
        sim.run_for(settings.snapshot_stall)
    elif trouble == "little_space":
        sim.leader().store.disk_free = settings.storage_reserve + 100_000
    sim.run_for(0.2)
    for _ in range(12):
        assert sim.publish(b"x" * (10_000 if trouble == "too_many_bytes" else 1)).ok
    assert log_length(sim) < 40


@pytest.mark.parametrize("trouble", ["silence", "reset"])
def test_a_snapshot_continues_after_a_broken_link(trouble: str) -> None:
    sim = SimCluster(3, seed=1, settings=SMALL_CHUNKS)
    chunks = watch_chunks(sim)
    node = begin_slow_transfer(sim)
    ends = sim.leader().node_id, node.node_id
    for outage in range(3):
        assert not installed(node)
        if trouble == "reset":
            sim.network.reconnect(*ends, refused=True)
        else:
            sim.network.cut(*ends)
            sim.run_for(2.0)
            for number in range(30):
                assert sim.publish(b"%d.%d" % (outage, number)).ok
            sim.network.heal(*ends)
        sim.run_for(0.2)
    sim.settle()
    assert len({chunk.snapshot_id for chunk in chunks}) == len(installed(node)) == 1
    repeated = sum(len(chunk.data) for chunk in chunks) - chunks[-1].offset
    assert repeated <= 6 * SMALL_CHUNKS.snapshot_window_bytes
    sim.check_nothing_lost()


@pytest.mark.parametrize("trouble", ["long_outage", "little_space"])
def test_both_ends_give_up_a_snapshot_whose_link_stays_broken(trouble: str) -> None:
    sim = SimCluster(3, seed=1, settings=replace(SMALL_CHUNKS, snapshot_stall=3.0))
    node = begin_slow_transfer(sim)
    leader = sim.leader()
    if trouble == "little_space":
        leader.store.disk_free = sim.settings.storage_reserve + 100_000
    sim.network.cut(leader.node_id, node.node_id)
    sim.run_for(1.0)
    assert bool(leader.engine.core.snapshots._sending) == (trouble == "long_outage")
    sim.run_for(3.0)
    assert not leader.engine.core.snapshots._sending
    assert node.engine.core.snapshots._receiving is None
    sim.network.heal_all()
    sim.settle()
    sim.check_nothing_lost()


def test_a_frozen_follower_gets_no_chunk_twice_and_no_second_snapshot() -> None:
    sim = SimCluster(3, seed=1, settings=replace(SMALL_CHUNKS, snapshot_stall=3.0))
    chunks = watch_chunks(sim)
    node = begin_slow_transfer(sim)
    sim.pause(node.node_id)
    sim.run_for(8.0)
    assert len({chunk.offset for chunk in chunks}) == len(chunks)
    assert not sim.leader().engine.core.snapshots._sending
    sim.resume(node.node_id)
    sim.settle()
    sim.check_nothing_lost()
