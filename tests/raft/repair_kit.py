"""Damages the stores of simulated brokers, and watches their repair."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim import SimNode
from holdfast.chaos.sim.cluster import SimCall
from holdfast.cluster.raft.repair import RepairCounters
from holdfast.storage import journal
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Table


def rot(node: SimNode, table: Table, key: bytes, bit: int) -> None:
    if node.engine is not None:
        node.engine.core.persist_store()  # what is not on the disk cannot rot there
    assert node.store.damage(table, key, bit)


def rotten(node: SimNode, index: int, bit: int = 200) -> DamagedRowError:
    """Flip a bit of a log entry; the error its reader gets."""
    rot(node, Table.JOURNAL, journal.row_key(index), bit)
    with node.store.read() as reader, pytest.raises(DamagedRowError) as caught:
        journal.expect(reader, index)
    return caught.value


def counters(node: SimNode) -> RepairCounters:
    assert node.engine is not None
    return node.engine.repairs


def tell(node: SimNode, damage: DamagedRowError, seconds: float = 2.0) -> SimCall:
    assert node.engine is not None
    call = SimCall(b"", node.node_id, node.clock.monotonic())
    node.engine.repair(damage, call, node.clock.monotonic() + seconds)
    node.touched = True
    return call
