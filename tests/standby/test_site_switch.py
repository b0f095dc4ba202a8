"""A switch of sites survives a crash at each of its steps."""

import pytest

from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import run
from holdfast.cluster.levels import LATEST


@pytest.mark.parametrize(("size", "kind"), [(3, "power"), (1, "power"), (1, "crash_all"), (1, "cut")])
def test_a_fault_at_each_step_loses_nothing(size, kind):
    # The steps are the first entry, the promotions, the election and the demotions.
    faults = tuple(Fault(step, kind, "n1", "n1", 1.0, 0.0) for step in range(2 * size + 2))
    outcome = run(Plan(1, size, 1, len(faults), faults, level=LATEST, spares=size, scenario="site_switch"))
    assert outcome.violations == ()
    assert f"at step {len(faults) - 1}," in outcome.timeline


@pytest.mark.parametrize("seed", [1, 2])
def test_drawn_faults_lose_nothing(seed):
    assert run(make_plan(seed, scenario="site_switch")).violations == ()
