"""A group that is redefined, sought, restored and redriven while its members work, judged over whole runs."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from holdfast.chaos.checker.delivery_events import LagRead
from holdfast.chaos.sim.bugs.planting import replaced
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import Run, run
from holdfast.chaos.sim.sabotage import NONE, Sabotage
from holdfast.cluster.delivery.group.send.skipping import Skipping
from holdfast.cluster.delivery.log.lag import LagReader

SEEDS = (1, 2, 3, 4, 5, 7, 8, 11)


def _plan(seed: int) -> Plan:
    return replace(make_plan(seed, changes=False), guests=("operator",))


@pytest.mark.release(but=["1", "2", "3", "4"])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_group_keeps_its_guarantees_while_an_operator_changes_it(seed: int) -> None:
    assert run(_plan(seed)).violations == ()


@pytest.mark.release
def test_the_seeds_cover_every_operator_action() -> None:
    """The guarantees would also hold in a run in which the operator does nothing."""
    done: Counter[str] = Counter()
    together: Counter[tuple[int, str, int]] = Counter()
    for seed in SEEDS:
        began = Run(_plan(seed), NONE)
        began.execute()
        began.front.close()
        for event in began.history.events:
            done[type(event).__name__] += 1
            if isinstance(event, LagRead):
                together[seed, event.topic, event.applied_index * 1_000 + event.partition] += 1
    assert done["GroupDefined"] > 20
    assert done["Sought"] > 0
    assert done["Restored"] > 10
    assert done["Redriven"] > 0
    assert sum(times > 1 for times in together.values()) > 50


def test_the_same_seed_gives_the_same_trace() -> None:
    assert run(_plan(3)).trace == run(_plan(3)).trace


def test_the_checker_finds_a_node_that_reports_a_wrong_lag(monkeypatch: pytest.MonkeyPatch) -> None:
    stock = LagReader._flow
    calls = 0

    def flow(self: LagReader, *arguments: object, **named: object) -> object:
        nonlocal calls
        calls += 1
        lag = stock(self, *arguments, **named)  # type: ignore[arg-type]
        return lag._replace(records=lag.records + 1, oldest_append_us=1) if calls % 7 == 0 else lag

    monkeypatch.setattr(LagReader, "_flow", flow)
    assert "lag-wrong" in {violation.promise for violation in run(_plan(4)).violations}


def test_the_checker_finds_a_copy_that_is_skipped_without_its_original():
    """The bug is planted here, because few drawn seeds seek to between an original and its copy."""

    def any_copy(*_):
        return True

    bug = Sabotage("any_copy_skipped", "", planted=lambda: replaced(Skipping, "rereads", any_copy))
    # With these seeds the operator redrives, and then seeks to between an original and its copy.
    plans = [
        Plan(seed, 1, settings, 8.0, (), guests=("operator",))
        for seed, settings in ((64, 8), (104, 8), (158, 6))
    ]
    lost = (plan for plan in plans if "handed-lost" in {it.promise for it in run(plan, bug).violations})
    plan = next(lost, None)
    assert plan is not None
    assert run(plan).violations == ()
