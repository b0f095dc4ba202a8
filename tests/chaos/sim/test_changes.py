"""Members and releases change in whole runs of the simulator, and the judges know it."""

from __future__ import annotations

from collections import Counter

import pytest

from holdfast.chaos.sim.checks.replicas import differing_rows
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import NONE, Run
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.storage.port import Table


def finished(level: int, spares: int, nodes: int = 3, **changes: tuple[str, str, float]) -> Run:
    """A run of such changes, one after the other: kind -> target, other node, amount."""
    faults = tuple(
        Fault(0.5 + 0.7 * number, kind.rstrip("_"), target, other, 0.1, amount)
        for number, (kind, (target, other, amount)) in enumerate(changes.items())
    )
    run = Run(Plan(1, nodes, 1, 1.0 + 0.7 * len(faults), faults, level=level, spares=spares), NONE)
    try:
        run.execute()
    finally:
        run.front.close()
    assert run.violations == []
    return run


def members(run: Run) -> str:
    return " ".join(sorted(run.cluster.configuration.voters))


def test_nine_in_ten_seeds_run_at_the_newest_level_and_all_others_upgrade() -> None:
    plans = [make_plan(seed) for seed in range(2000)]
    levels = Counter(plan.level for plan in plans)
    assert levels.keys() == set(range(FIRST, LATEST + 1))
    assert 0.88 < levels.pop(LATEST) / len(plans) < 0.92
    assert 0.05 < levels.pop(LATEST - 1) / len(plans) < 0.10
    assert 0.01 < levels.total() / len(plans) < 0.04
    for plan in plans:
        assert any(fault.kind == "upgrade" for fault in plan.faults) == (plan.level < LATEST)
    assert any(fault.kind == "step_back" for plan in plans for fault in plan.faults)


def test_an_operator_adds_removes_and_replaces_brokers() -> None:
    run = finished(
        LATEST,
        3,
        add=("n4", "n1", 0.5),
        add_=("n5", "n1", 0.5),
        remove=("leader", "n1", 0.5),
        replace=("n2", "n6", 0.1),
    )
    assert "n6" in members(run)
    assert "n2" not in members(run)
    assert len(run.cluster.configuration.members) == 4
    assert [node_id for node_id, _ in run._removed]


def test_brokers_are_upgraded_one_by_one_and_one_goes_back_meanwhile() -> None:
    run = finished(
        LATEST - 1,
        0,
        upgrade=("n1", "n1", 0.1),
        upgrade_=("n2", "n1", 0.9),
        step_back=("n1", "n1", 0.1),
        upgrade__=("n3", "n1", 0.1),
    )
    assert run.cluster.configuration.level == LATEST
    assert f"at level {LATEST}" in run.timeline.render()


def test_a_removed_broker_is_added_again_with_an_empty_disk() -> None:
    run = finished(LATEST, 0, remove=("n3", "n1", 0.5), add=("n3", "n1", 0.5))
    assert members(run) == "n1 n2 n3"


def test_rows_that_differ_are_named() -> None:
    cluster = SimCluster(3, settings=EngineSettings(max_level=LATEST))
    cluster.elect()
    cluster.settle()
    assert list(differing_rows(cluster)) == []
    store = cluster.nodes["n2"].store
    store.writer().put(Table.GROUPS, b"g", b"1")
    store.commit()
    assert list(differing_rows(cluster)) == ["GROUPS 67 is missing on n1 and 31 on n2"]


def test_a_first_release_does_not_take_data_of_a_later_level() -> None:
    cluster = SimCluster(1, settings=EngineSettings(max_level=LATEST))
    cluster.elect()
    assert cluster.run_until(lambda: cluster.configuration.level == LATEST)
    cluster.run_for(0.5)
    assert cluster.install("n1", 1).max_level == 0


@pytest.mark.parametrize("level", range(FIRST, LATEST + 1))
def test_brokers_that_wait_are_left_alone(level: int) -> None:
    cluster = SimCluster(3, settings=EngineSettings(max_level=level), spares=1)
    cluster.start("n4")
    cluster.elect()
    cluster.run_for(1.0)
    engine = cluster.nodes["n4"].engine
    assert engine is not None
    assert engine.status().peers == ()
    assert [node.node_id for node in cluster.members] == ["n1", "n2", "n3"]
