"""The guest ``backlog`` holds stocks and collects acks, while its workers and its leader crash."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.run import run
from holdfast.client.consuming.collecting import Collecting
from holdfast.cluster.levels import LATEST


@pytest.mark.parametrize("seed", [1, 2])
def test_handlers_in_a_backlog_keep_the_promises(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    collected, note_settle = [], Collecting.note_settle

    def noted(self: Collecting, *given: object, **named: object) -> None:
        collected.append(self.acks if self.interval else 0)
        note_settle(self, *given, **named)

    monkeypatch.setattr(Collecting, "note_settle", noted)
    crash = Fault(2.5, "crash", "leader", "n2", 1.0, 0.5)
    plan = Plan(seed, nodes=3, settings=1, storm=5.0, faults=(crash,), guests=("backlog",), level=LATEST)
    assert run(plan).violations == ()
    assert sum(it > 3 for it in collected) > 5
