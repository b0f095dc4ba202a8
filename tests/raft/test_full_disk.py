"""Disks without room: who leads, and who is refused."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim import SimCluster, SimNode
from holdfast.chaos.sim.cluster import SimCall
from holdfast.chaos.sim.environment.disk import EMPTY_DISK
from holdfast.cluster import events
from holdfast.cluster.commands import decode_entry, encode_audited, encode_op
from holdfast.errors import StorageFullError
from holdfast.v1 import log_pb2


def _term(sim: SimCluster) -> int:
    return max(node.engine.core.term for node in sim.nodes.values() if node.engine is not None)


def _fill(*nodes: SimNode) -> None:
    for node in nodes:
        node.store.disk_free = 0


def test_a_full_leader_lets_a_follower_with_room_lead() -> None:
    sim = SimCluster(3, seed=1)
    full = sim.elect()
    assert sim.publish(b"before").ok
    _fill(full)
    assert sim.run_until(lambda: sim.leader() not in (None, full), 2.0)
    sim.elect()
    assert sim.publish(b"after").ok
    # The full node takes its part again, and does not ask for the lead back.
    full.store.disk_free = EMPTY_DISK
    term = _term(sim)
    sim.run_for(3.0)
    assert _term(sim) == term
    sim.settle()
    sim.check_nothing_lost()


def test_a_full_leader_passes_over_a_full_follower() -> None:
    sim = SimCluster(5, seed=2)
    full = sim.elect()
    fulls = [full, sim.followers()[0]]
    _fill(fulls[1])
    sim.run_for(0.5)
    _fill(full)
    assert sim.run_until(lambda: sim.leader() not in (None, full), 2.0)
    assert sim.elect() not in fulls
    assert sim.publish(b"after").ok


@pytest.mark.parametrize("count", [2, 3])
def test_without_a_majority_that_has_room_nobody_changes_place(count: int) -> None:
    sim = SimCluster(3, seed=3)
    leader = sim.elect()
    _fill(*sim.followers()[: count - 1])
    sim.run_for(0.5)
    _fill(leader)
    # One change of place at most: while the news of the full disks is on its way.
    sim.run_for(0.5)
    term = _term(sim)
    sim.run_for(5.0)
    assert _term(sim) == term
    refused = sim.publish(b"no room")
    assert refused.error is not None
    assert refused.error.reason == "STORAGE_FULL"
    for node in sim.nodes.values():
        node.store.disk_free = EMPTY_DISK
    sim.run_for(0.5)
    assert sim.publish(b"room again").ok
    sim.settle()
    sim.check_nothing_lost()


def test_a_single_node_that_is_full_leads_on() -> None:
    sim = SimCluster(1, seed=4)
    node = sim.elect()
    _fill(node)
    sim.run_for(1.0)
    assert sim.leader() is node
    assert any(isinstance(event, events.StorageFull) for event in node.events)


def test_a_change_and_its_record_may_use_the_reserve() -> None:
    """Deleting a topic has to make room. Records that are moved, as by a redrive, wait for it."""
    sim = SimCluster(3, seed=5)
    sim.elect()
    for node in sim.nodes.values():
        node.store.disk_free = sim.settings.storage_reserve * 3 // 4
    sim.run_for(1.0)
    assert sim.publish(b"a record").error.reason == "STORAGE_FULL"
    leader = sim.elect()
    delete = log_pb2.Op(delete_topic=log_pb2.DeleteTopicOp(name="t"))
    moved = log_pb2.Op(append=log_pb2.AppendOp(topic_id=1))
    moved.append.batches.add(count=1, length=4)
    for op, batches, error in ((delete, (), None), (moved, (b"data",), "STORAGE_FULL")):
        framed = encode_audited(op, b"who", 0, batches)
        for node_id in sim.ids:  # by way of followers, too
            call = SimCall(b"", node_id, sim.world.now)
            try:
                sim.nodes[node_id].engine.propose(framed, call, sim.world.now + 5.0)
            except StorageFullError:
                assert (node_id, error) == (leader.node_id, "STORAGE_FULL")
                continue
            assert sim.run_until(lambda call=call: call.done is not None, 6.0)
            assert (call.error and call.error.reason) == error


@pytest.mark.parametrize(
    ("leader_free", "taken"),
    [
        (250, "move measure compaction topic failure"),
        (215, "move measure compaction topic"),
        (200, "move measure topic"),
        (170, "move"),
        (150, ""),
        (999, "move measure"),
    ],
)
def test_work_that_takes_space_stops_before_followers_refuse_the_log(leader_free, taken):
    """Publishes stop at 256 MiB of free space, and followers at 128 MiB."""
    sim = SimCluster(3, seed=5)
    leader = sim.elect()
    for node in sim.nodes.values():
        node.store.disk_free = (999 if node is leader else 140) << 20
    sim.run_for(1.0)
    leader.store.disk_free = leader_free << 20
    sim.run_for(1.0)
    ops = {
        "failure": encode_op(log_pb2.Op(settle={"flows": [{"retries": [{"error": "down"}]}]})),
        "topic": encode_audited(log_pb2.Op(create_topic={"name": "t"}), b"who", 0),
        "move": encode_op(log_pb2.Op(rewrite={"on_full_disk": True}), [b"batch"]),
        "measure": encode_op(log_pb2.Op(measure={"below": 1})),
        "compaction": encode_op(log_pb2.Op(rewrite={"on_full_disk": True, "compaction": True}), [b"batch"]),
    }
    for name, framed in ops.items():
        call = SimCall(b"", leader.node_id, sim.world.now)
        leader.engine.propose(framed, call, sim.world.now + 5.0)
        assert sim.run_until(lambda call=call: call.done is not None, 6.0)
        assert (call.error and call.error.reason) == (None if name in taken else "STORAGE_FULL"), name


@pytest.mark.parametrize(
    ("free_mib", "stored"), [(999, "line 7"), (250, "(not stored: the brokers were full)")]
)
def test_a_full_leader_stores_an_error_without_its_traceback(free_mib, stored, monkeypatch):
    sim = SimCluster(1, seed=5)
    leader = sim.elect()
    leader.store.disk_free = free_mib << 20
    sim.run_for(1.0)
    entries, append = [], leader.engine.core.append
    monkeypatch.setattr(leader.engine.core, "append", lambda entry: entries.append(entry) or append(entry))
    op = log_pb2.Op(settle={"flows": [{"retries": [{"error": "down", "traceback": "line 7"}]}]})
    leader.engine.propose(encode_op(op), SimCall(b"", leader.node_id, sim.world.now), sim.world.now + 5.0)
    assert sim.run_until(lambda: bool(entries), 6.0)
    [item] = decode_entry(entries[0])[1][0].op.settle.flows[0].retries
    assert (item.error, item.traceback) == ("down", stored)
