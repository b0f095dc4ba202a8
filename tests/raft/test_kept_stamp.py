"""The log's time does not go back when a new leader cannot read the newest command."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim import LedgerMachine, SimCluster, SimNode
from holdfast.chaos.sim.faults.storm import SHORT_LOG
from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.storage import journal
from holdfast.storage.port import Table

from .snapshots_kit import far_behind, installed

HOUR_US = 3_600_000_000


def check_time_goes_on(sim: SimCluster, node: SimNode) -> None:
    assert sim.elect() is node
    assert sim.publish(b"afterwards").ok
    with node.store.read() as reader:
        *_, before, after = LedgerMachine.times(reader)
    assert before <= after


@pytest.mark.parametrize("restarts", [False, True])
def test_time_goes_on_after_a_snapshot(restarts: bool) -> None:
    sim = SimCluster(3, seed=1, settings=SHORT_LOG)
    node = far_behind(sim, size=10)
    node.clock.wall_skew_us = -HOUR_US
    sim.start(node.node_id)
    sim.settle()
    assert installed(node)
    if restarts:
        sim.restart(node.node_id)
        sim.settle()
    sim.run_for(0.2)
    leader = sim.elect()
    assert node.engine.last_stamp_us() == leader.engine.last_stamp_us()
    leader.engine.core.transfer_leadership(node.node_id)
    leader.touched = True
    assert sim.run_until(lambda: sim.leader() is node)
    check_time_goes_on(sim, node)


@pytest.mark.parametrize("loss", ["vacuum", "damage", "elections"])
def test_time_goes_on_without_the_newest_command(loss: str) -> None:
    sim = SimCluster(1, seed=1)
    node = sim.elect()
    index = sim.publish(b"newest").done.index
    for _ in range(40 if loss == "elections" else 0):
        sim.restart(node.node_id)
        sim.elect()
        sim.settle()
    node.engine.core.persist_store()
    sim.crash(node.node_id)
    if loss == "vacuum":
        vacuum(node.store)
    elif loss == "damage":
        assert node.store.damage(Table.JOURNAL, journal.row_key(index), 1)
    node.clock.wall_skew_us = -HOUR_US
    sim.start(node.node_id)
    check_time_goes_on(sim, node)
