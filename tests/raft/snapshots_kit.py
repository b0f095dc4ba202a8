"""Fills a simulated log, lets a broker fall behind, and watches the snapshot that it gets."""

from __future__ import annotations

from holdfast.chaos.sim import SimCluster, SimNode
from holdfast.cluster import events
from holdfast.v1 import peer_pb2


def far_behind(sim: SimCluster, values: int = 120, size: int = 2000) -> SimNode:
    """Stop a follower, then write until the log it would need is gone."""
    sim.elect()
    node = sim.followers()[0]
    sim.crash(node.node_id)
    for i in range(values):
        assert sim.publish(b"%d-" % i + b"x" * size).ok
    leader = sim.leader()
    assert leader is not None
    assert leader.engine is not None
    assert leader.engine.status().first_log_index > 60
    return node


def installed(node: SimNode) -> list[events.SnapshotInstalled]:
    return [event for event in node.events if isinstance(event, events.SnapshotInstalled)]


def watch_chunks(sim: SimCluster) -> list[peer_pb2.SnapshotChunk]:
    """Return a list that collects every chunk with data that is sent from now on."""
    chunks = []

    def note(sender, receiver, frame):
        if frame.snapshot_chunk.data:
            chunks.append(frame.snapshot_chunk)
        return frame

    sim.network.taps.append(note)
    return chunks


def publish_in_turn(sim, count, size=10, node=None):
    """Publish one after another, and return how long each publish took."""
    calls = [sim.publish(b"%d-" % len(sim.calls) + b"x" * size, node) for _ in range(count)]
    assert all(call.ok for call in calls)
    return [call.ended - call.started for call in calls]
