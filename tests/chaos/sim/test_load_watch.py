"""Clients that do not fit, and what is judged of brokers then."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from holdfast.chaos.sim.clients.floods import NARROW_BYTES
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.run import Run
from holdfast.chaos.sim.sabotage import NONE, SABOTAGES

SLOW = tuple(Fault(0.4, "slow_disk", node, "n1", 1.5, 0.3) for node in ("n1", "n2", "n3"))
PLAN = Plan(seed=3, nodes=3, settings=1, storm=2.2, faults=SLOW, guests=("floods",))


def most_waiting(plan: Plan) -> int:
    """The most bytes of operations that wait in a broker during a run."""
    run, most = Run(plan, NONE), 0
    turned = run.load.turned

    def look(node: Any) -> None:
        nonlocal most
        turned(node)
        if node.engine is not None:
            most = max(most, node.engine._requests.queue._bytes)

    run.load.turned = look
    run.execute()
    assert not run.violations
    return most


def test_a_flood_fills_brokers_up_to_their_bound() -> None:
    assert most_waiting(PLAN) > NARROW_BYTES * 3 / 4


def test_without_a_flood_there_is_no_narrow_bound() -> None:
    run = Run(replace(PLAN, guests=()), NONE)
    assert run.cluster.settings.max_proposal_bytes > NARROW_BYTES


def test_the_bugs_are_there_to_be_planted() -> None:
    assert {"unbounded_queue", "heartbeat_behind_entries"} <= set(SABOTAGES)
