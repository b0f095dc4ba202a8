"""Three fixed seeds, 80 seeds from the seed of the run onwards, and the plans that failed once."""

from __future__ import annotations

from itertools import groupby
from pathlib import Path

import pytest

import holdfast.chaos.sim
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planfile import read_plans, to_line
from holdfast.chaos.sim.run import Outcome
from holdfast.chaos.sim.seeds import run_plan, run_seed
from tests.support.seeds import SEED

CORPUS = read_plans((Path(holdfast.chaos.sim.__file__).parent / "corpus.txt").read_text())
ONCE_FAILED = [
    pytest.param(list(plans), id=f"seed {seed}") for seed, plans in groupby(CORPUS, lambda plan: plan.seed)
]


def describe(outcome: Outcome, repeat: str) -> str:
    violations = "\n".join(f"  {violation}" for violation in outcome.violations[:10])
    return f"seed {outcome.seed} breaks:\n{violations}\n\n{outcome.timeline}\n\nrepeat with: {repeat}"


def check_seed(seed: int) -> None:
    outcome = run_seed(seed)
    if outcome.violations:
        pytest.fail(describe(outcome, f"make sim SEED={seed}"), pytrace=False)


@pytest.mark.quick
@pytest.mark.parametrize("seed", [1, 3, 6])
def test_fixed_seeds(seed: int) -> None:
    check_seed(seed)


@pytest.mark.release(but=[str(number) for number in range(10)])
@pytest.mark.parametrize("number", range(80))
def test_fresh_seeds(number: int) -> None:
    check_seed(SEED + number)


@pytest.mark.release
@pytest.mark.parametrize("plans", ONCE_FAILED)
def test_plans_that_once_failed_pass(plans: list[Plan]) -> None:
    for plan in plans:
        outcome = run_plan(plan)
        if outcome.violations:
            repeat = f"make sim PLAN=FILE, where FILE holds the line\n{to_line(plan)}"
            pytest.fail(describe(outcome, repeat), pytrace=False)
