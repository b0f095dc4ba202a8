"""Actions fall into a group's load in steps, and the simulator fails if they never do."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from holdfast.chaos.sim.__main__ import main
from holdfast.chaos.sim.checks import group_loads
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import LOADS_EDITION, Plan
from holdfast.chaos.sim.plans.planfile import to_line
from holdfast.chaos.sim.run import run
from holdfast.cluster.delivery.group.store.retry_loader import RetryLoader
from holdfast.cluster.levels import LATEST

TRANSFERS = tuple(Fault(at, "transfer", "leader", "n2", 0.1, 0.5) for at in (2.0, 2.6, 4.0))
RECALLS = Plan(6, 1, 1, 5.0, (), guests=("recalls",), level=LATEST, edition=LOADS_EDITION)
OPERATOR = replace(RECALLS, nodes=3, faults=TRANSFERS, guests=("operator",))


@pytest.mark.parametrize(
    ("plan", "actions"),
    [(RECALLS, {"pause", "erase"}), (OPERATOR, {"restore", "seek", "election"})],
    ids=["recalls", "operator"],
)
def test_each_action_falls_into_a_load(plan: Plan, actions: set[str]) -> None:
    """Any change of the product can move one run's timing, so further seeds stand by."""
    missing = set(actions)
    for each in (replace(plan, seed=seed) for seed in (6, 1, 12, *range(27, 100))):
        if missing and each.load_steps is not None:
            outcome = run(each)
            assert outcome.violations == ()
            missing -= outcome.in_loads.keys()
    assert not missing


def test_a_plan_of_an_earlier_edition_has_the_usual_steps() -> None:
    assert RECALLS.load_steps == (1, 0.3)
    assert replace(RECALLS, edition=LOADS_EDITION - 1).load_steps is None


def test_the_command_fails_if_an_action_never_falls_into_a_load(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(group_loads, "_ENOUGH_RUNS", 2)
    plans = tmp_path / "plans.txt"
    plans.write_text("\n".join(to_line(replace(RECALLS, seed=seed)) for seed in (6, 9)))
    assert main(["--plan", str(plans), "--jobs", "1"]) == 0
    step = RetryLoader.step
    monkeypatch.setattr(RetryLoader, "step", lambda loader, reader, _: step(loader, reader, 1_000))
    assert main(["--plan", str(plans), "--jobs", "1"]) == 1
    assert "never fell into a group's load in steps: pause, erase" in capsys.readouterr().out
