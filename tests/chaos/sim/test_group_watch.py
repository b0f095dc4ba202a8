"""What nodes hold of groups is compared at one log index; who owns what is noted."""

from __future__ import annotations

from dataclasses import replace

import pytest

from holdfast.chaos.checker.delivery_events import Reshaped
from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.checks.group_watch import GroupWatch
from holdfast.chaos.sim.clients.workers import Work
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.run import Run
from holdfast.chaos.sim.sabotage import NONE
from holdfast.storage.port import Table

QUIET = Plan(7, 3, 1, 3.0, ())


@pytest.fixture
def cluster() -> SimCluster:
    cluster = SimCluster(3, seed=1)
    cluster.elect()
    assert cluster.publish(b"value").ok
    cluster.settle()
    return cluster


def watched(cluster: SimCluster) -> list[str]:
    watch = GroupWatch(cluster, History(), ())
    for node in cluster.nodes.values():
        watch.turned(node)
    return [found.promise for found in watch.violations]


def test_nodes_that_hold_the_same_are_well(cluster: SimCluster) -> None:
    assert watched(cluster) == []


def test_a_row_that_one_node_has_not_is_found(cluster: SimCluster) -> None:
    store = cluster.nodes["n3"].store
    store.writer().put(Table.RETRIES, b"row", b"value")
    store.commit()
    assert watched(cluster) == ["group-replicas"]


def test_a_damaged_row_says_nothing(cluster: SimCluster) -> None:
    store = cluster.nodes["n3"].store
    store.writer().put(Table.RETRIES, b"row", b"value")
    store.commit()
    assert store.damage(Table.RETRIES, b"row", 1)
    assert watched(cluster) == []


def test_partition_owners_are_recorded_for_each_generation(monkeypatch: pytest.MonkeyPatch) -> None:
    stock = Work.__init__

    def in_order(self: Work, *args: object) -> None:
        stock(self, *args)  # type: ignore[arg-type]
        self.ordering, self.semantics, self.members = "partition", "at_least_once", 2

    monkeypatch.setattr(Work, "__init__", in_order)
    began = Run(replace(QUIET, guests=("workers",)), NONE)
    began.execute()
    began.front.close()
    assert began.violations == []
    shapes = [event for event in began.history.events if isinstance(event, Reshaped)]
    assert len({shape.generation for shape in shapes}) == len(shapes) > 2
    known = {shape.generation: shape for shape in shapes}
    followed = [shape for shape in shapes if shape.previous in known]
    assert followed
    assert all(shape.previous < shape.generation for shape in followed)
    assert any({owner.member for owner in shape.owners} == set(shape.members) for shape in shapes)
