"""The simulator's callers tell the checker when a broker has sent each record."""

from __future__ import annotations

from holdfast.chaos.checker.delivery_events import Handed
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.run import Run
from holdfast.chaos.sim.sabotage import NONE
from holdfast.cluster.levels import LATEST


def test_a_record_counts_as_sent_when_its_call_is_answered_and_not_when_the_call_begins() -> None:
    run = Run(Plan(1, 3, 1, 1.0, (), guests=("callers",), level=LATEST), NONE)
    try:
        run.execute()
    finally:
        run.front.close()
    assert not run.violations
    handed = [it for it in run.history.events if isinstance(it, Handed) and it.asked is not None]
    assert handed
    assert [it for it in handed if not it.asked < it.sent < it.came] == []
