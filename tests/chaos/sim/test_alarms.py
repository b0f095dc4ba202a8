"""The simulator fails on an alarm about differing states, and on a difference that raises none."""

from collections import defaultdict
from dataclasses import replace
from functools import partial
from itertools import count

import pytest

from holdfast.chaos.sim.bugs.planting import replaced, together
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import run
from holdfast.chaos.sim.sabotage import SABOTAGES, Sabotage
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.agreement import Agreement
from holdfast.storage import state_hash

ORDINARY = Plan(1, 3, 0, 1.0, (), level=LATEST)
SCENARIO = replace(ORDINARY, scenario="copies")


def wrong_hashes(odd_ones, *more):
    """Return a bug that changes only the hashes, on so many brokers, so that no other check can see it."""
    stock, salts = state_hash.write, defaultdict(count(1).__next__)

    def write(w, value):
        salt = salts[w]
        stock(w, bytes([salt]) + value[1:] if salt <= odd_ones else value)

    return Sabotage("", "", planted=partial(together, replaced(state_hash, "write", write), *more))


@pytest.mark.parametrize("plan", [ORDINARY, SCENARIO], ids=["ordinary", "scenario"])
@pytest.mark.parametrize(("odd_ones", "text"), [(1, "serves no clients"), (3, "no majority")])
def test_an_alarm_fails_a_run(plan, odd_ones, text):
    first, *_ = run(plan, wrong_hashes(odd_ones)).violations
    assert (first.promise, text in first.detail) == ("states-differ", True)


def test_hashes_are_compared_at_the_end_even_if_the_brokers_compare_none():
    bug = wrong_hashes(1, replaced(Agreement, "next_check", lambda *_: None))
    assert {found.promise for found in run(SCENARIO, bug).violations} == {"state-rows"}


def test_the_hashes_reveal_an_entry_that_replicas_apply_differently():
    assert run(ORDINARY, SABOTAGES["apply_by_chance"]).violations[0].promise == "states-differ"


@pytest.mark.parametrize(("seed", "victim"), [(1, "follower"), (3, "standby"), (5, "leader")])
def test_a_broker_that_diverges_is_stopped_and_cured(seed, victim):
    outcome = run(make_plan(seed, scenario="diverged"))
    assert (outcome.violations, f"victim={victim}" in outcome.summary) == ((), True)


@pytest.mark.parametrize(
    ("name", "promise"),
    [
        ("hashes_uncompared", "divergence-unnoticed"),
        ("diverged_may_lead", "diverged-leads"),
        ("verdict_in_memory", "diverged-serves"),
    ],
)
@pytest.mark.release
def test_each_missing_safety_measure_breaks_its_own_promise(name, promise):
    outcome = run(make_plan(1, scenario="diverged"), SABOTAGES[name])
    assert promise in {found.promise for found in outcome.violations}
