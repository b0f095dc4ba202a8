"""The engine lets the store commit between entries, and keeps an entry from changing too many rows."""

from __future__ import annotations

from collections import Counter

from holdfast.chaos.sim import SimCluster
from holdfast.chaos.sim.cluster import SimCall
from holdfast.cluster.commands import encode_op
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2


def test_a_backlog_of_entries_is_committed_whenever_the_store_is_scattered(monkeypatch):
    sim = SimCluster(3, seed=1, settings=EngineSettings(entry_ops=1))
    leader = sim.elect()
    store_type, commit = type(leader.store), type(leader.store).commit
    committed = {node.store: [0] for node in sim.nodes.values()}

    def rows(store):
        return store.writer().count(Table.INDEX)

    def count_and_commit(store):
        committed[store].append(rows(store))
        commit(store)

    monkeypatch.setattr(store_type, "commit", count_and_commit)
    monkeypatch.setattr(store_type, "is_scattered", property(lambda it: rows(it) >= committed[it][-1] + 10))
    values = [b"%03d" % number for number in range(100)]
    calls = [sim.propose(value) for value in values]
    assert sim.run_until(lambda: all(call.done for call in calls))
    sim.settle()
    for node in sim.nodes.values():
        counts = committed[node.store]
        assert node.values() == values
        assert counts[-1] >= 90
        assert max(map(int.__sub__, counts[1:], counts, strict=False)) == 10


def test_operations_with_many_keys_do_not_share_an_entry():
    sim = SimCluster(3, seed=2)
    leader = sim.elect()
    calls = []
    for keys in [500, 500, 100, 100, 100, 1, 1]:
        append = log_pb2.AppendOp(batches=[log_pb2.AppendBatch(count=keys, marks=b"k" * 16 * keys)])
        calls.append(call := SimCall(b"value", leader.node_id, sim.world.now))
        leader.engine.propose(encode_op(log_pb2.Op(append=append), [b"value"]), call, sim.world.now + 5)
    leader.touched = True
    assert sim.run_until(lambda: all(call.done for call in calls))
    assert all(call.ok for call in calls)
    assert list(Counter(call.done.index for call in calls).values()) == [1, 1, 2, 3]
