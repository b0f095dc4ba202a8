"""Brokers that are vacuumed and brokers that are not repair each other, and no byte comes back unnoticed."""

from holdfast.chaos.sim import SimCluster
from holdfast.chaos.sim.cluster import SimCall
from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.dead_letters.record_format import Plain, append_op
from holdfast.cluster.engine import EngineSettings
from holdfast.cluster.erasure.search import Search, hash_key
from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.cluster.levels import LATEST
from holdfast.cluster.state.machine import StateMachine
from holdfast.storage import erasures, partitions
from holdfast.storage.port import Table
from holdfast.v1 import erasures_pb2, log_pb2

from .repair_kit import rotten, tell

SECRET = b"the erased value"


def do(sim, framed):
    leader = sim.elect()
    call = SimCall(b"", leader.node_id, leader.clock.monotonic())
    leader.engine.propose(framed, call, leader.clock.monotonic() + 5)
    leader.touched = True
    sim.run_until(lambda: call.done is not None)
    assert call.ok
    assert not call.done.result.HasField("error"), call.done.result
    sim.settle()
    return call.done.index


def erased(**settings):
    """Return a cluster, and the index of an entry that holds an erased batch beside a wanted one."""
    sim = SimCluster(3, seed=1, machine=StateMachine, settings=EngineSettings(max_level=LATEST, **settings))
    leader = sim.elect()
    sim.run_until(lambda: leader.engine.status().level.level == LATEST)
    do(sim, encode_op(log_pb2.Op(create_topic=log_pb2.CreateTopicOp(name="t", partitions=2))))
    op, batches = append_op(1, [(0, Plain(b"ada", SECRET, 1)), (1, Plain(b"bob", b"wanted", 1))])
    index = do(sim, encode_op(log_pb2.Op(append=op), batches))
    erasure = erasures_pb2.Erasure(erase_id=b"id", topics=["t"], key_hashes=[hash_key(b"ada")])
    do(sim, encode_op(log_pb2.Op(erase=erasure)))
    with leader.store.read() as reader:
        search = Search.of_stored(reader, 1)
        assert search.advance(reader)
    do(sim, search.encode(1))
    return sim, index


def clean(sim, node):
    node.engine.core.persist_store()
    sim.crash(node.node_id)
    vacuum(node.store)
    sim.start(node.node_id)
    sim.settle()
    assert state(node) == (False, False)


def state(node):
    """Tell whether a node says that it needs a vacuum, and whether it holds the erased bytes."""
    with node.store.read() as reader:
        assert b"wanted" in partitions.read_batch(reader, partitions.index_at(reader, 1, 1, 0), verify=True)
        return erasures.needs_vacuum(reader), any(SECRET in row for _, row in reader.scan(Table.JOURNAL))


def repair(sim, node, index):
    call = tell(node, rotten(node, index), 5.0)
    sim.run_until(lambda: call.done is not None)
    return call.ok


def test_an_entry_from_a_peer_that_is_not_vacuumed_is_noticed(caplog):
    sim, index = erased()
    node = sim.followers()[0]
    clean(sim, node)
    assert repair(sim, node, index)
    assert state(node) == (True, True)
    assert "run `holdfast vacuum` here again" in caplog.text


def test_vacuumed_peers_repair_each_other_and_stay_clean():
    sim, index = erased()
    for node in sim.nodes.values():
        clean(sim, node)
    for number in range(2):
        do(sim, encode_op(log_pb2.Op(create_topic=log_pb2.CreateTopicOp(name=f"later-{number}"))))
    node = sim.followers()[0]
    assert repair(sim, node, index)
    assert state(node) == (False, False)


def test_a_stripped_entry_never_enters_the_live_log():
    sim, index = erased()
    whole, *others = sim.followers()[0], sim.followers()[1], sim.leader()
    for node in others:
        clean(sim, node)
    assert not repair(sim, whole, index)


def test_a_snapshot_from_a_peer_that_is_not_vacuumed_is_noticed(caplog):
    sim, _ = erased(keep_entries=2, keep_entries_for_laggards=2)
    node = sim.followers()[0]
    clean(sim, node)
    sim.crash(node.node_id)
    for number in range(12):
        do(sim, encode_op(log_pb2.Op(create_topic=log_pb2.CreateTopicOp(name=f"later-{number}"))))
    sim.start(node.node_id)
    sim.settle()
    assert state(node) == (True, True)
    assert "may hold bytes of erased records" in caplog.text
