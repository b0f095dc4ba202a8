"""Repair of index rows that rewrites have changed, with the real state machine."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim import SimCluster
from holdfast.chaos.sim.cluster import SimCall
from holdfast.cluster.commands import encode_op
from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.engine import EngineSettings
from holdfast.cluster.levels import LATEST
from holdfast.cluster.state.machine import StateMachine
from holdfast.records import encode_batch
from holdfast.storage import partitions
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2

from .repair_kit import counters, rot, tell

APPLY = "_SyncObj__applyLogEntries"


def commit(sim, op, batches=()):
    leader = sim.leader()
    call = SimCall(b"", leader.node_id, sim.world.now)
    leader.engine.propose(encode_op(op, batches), call, leader.clock.monotonic() + 5)
    leader.touched = True
    assert sim.run_until(lambda: call.done is not None)
    assert call.ok
    assert not call.done.result.HasField("error")
    sim.run_for(0.3)


def first_row(node):
    with node.store.read() as reader:
        return partitions.index_at(reader, 1, 0, 0)


def damage_first_row(node):
    rot(node, Table.INDEX, partitions.row_key(first_row(node)), 5)
    with pytest.raises(DamagedRowError) as caught:
        first_row(node)
    return caught.value


def with_a_follower_behind():
    """Remove a record while a follower is down; return the cluster, its leader, and the followers."""
    sim = SimCluster(
        3, seed=1, machine=StateMachine, settings=EngineSettings(max_level=LATEST, upgrade_wait=0.1)
    )
    leader = sim.elect()
    sim.run_for(1)
    commit(sim, log_pb2.Op(create_topic=log_pb2.CreateTopicOp(name="t")))
    append, batch = log_pb2.AppendOp(topic_id=1), encode_batch([b"old", b"new"], [b"k", b"k"])
    append.batches.add(count=2, length=len(batch))
    commit(sim, log_pb2.Op(append=append), [batch])
    current, behind = sim.followers()
    behind.engine.core.persist_store()
    sim.crash(behind.node_id)
    draft = RewriteDraft()
    with leader.store.read() as reader:
        draft.remove(reader, first_row(leader), [0])
    commit(sim, draft.op, draft.batches)
    return sim, leader, current, behind


def test_an_older_row_never_replaces_a_newer_one(monkeypatch):
    """weaviate/weaviate#4945: repair copied deleted objects back from a node that had been down."""
    sim, leader, current, behind = with_a_follower_behind()
    sim.crash(leader.node_id)
    sim.start(behind.node_id)
    with monkeypatch.context() as patch:
        patch.setattr(behind.engine.core, APPLY, lambda: False)  # It applies nothing yet.
        call = tell(current, damage_first_row(current))
        sim.run_until(lambda: call.done is not None)
        assert counters(behind).given
        assert (call.ok, counters(current).repaired) == (False, 0)
    sim.start(leader.node_id)
    sim.settle()
    with pytest.raises(DamagedRowError) as caught:
        first_row(current)
    call = tell(current, caught.value)
    sim.run_until(lambda: call.done is not None)
    assert first_row(current).is_removed(0)


def test_a_node_that_is_behind_takes_no_newer_row_and_is_repaired_by_the_rewrite(monkeypatch):
    sim, leader, _, behind = with_a_follower_behind()
    damage = damage_first_row(behind)
    sim.start(behind.node_id)
    with monkeypatch.context() as patch:
        patch.setattr(behind.engine.core, APPLY, lambda: False)
        tell(behind, damage)
        sim.run_for(1)
        assert counters(leader).given
        assert counters(behind).repaired == 0
    sim.settle()
    assert (behind.failure, first_row(behind)) == (None, first_row(leader))
