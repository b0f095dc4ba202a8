"""Members whom some records kill, and members whose records come at most once, judged over whole runs."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from holdfast.chaos.checker.delivery_events import DeadLetter, Handed, SessionOver
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import Run, run
from holdfast.chaos.sim.sabotage import NONE

SEEDS = (1, 2, 3, 5, 7, 8, 9, 10, 18, 22, 30)


def _plan(seed: int, guest: str) -> Plan:
    return replace(make_plan(seed, changes=False), guests=(guest,))


@pytest.mark.release(but=["1-poisoned", "2-once", "3-poisoned", "5-once"])
@pytest.mark.parametrize("guest", ["poisoned", "once"])
@pytest.mark.parametrize("seed", SEEDS)
def test_members_keep_their_guarantees_with_poison_records(seed: int, guest: str) -> None:
    assert run(_plan(seed, guest)).violations == ()


@pytest.mark.release
def test_the_seeds_cover_crashes_retries_and_dead_letters() -> None:
    """The guarantees would also hold in a run in which no member dies."""
    deaths = letters = 0
    attempts: Counter[int] = Counter()
    for seed in SEEDS:
        began = Run(_plan(seed, "poisoned"), NONE)
        began.execute()
        began.front.close()
        for event in began.history.events:
            deaths += isinstance(event, SessionOver) and not event.known
            letters += isinstance(event, DeadLetter)
            if isinstance(event, Handed):
                attempts[event.attempt] += 1
    assert deaths > 10
    assert letters > 5
    assert attempts[2] > 5


@pytest.mark.release
def test_the_seeds_cover_at_most_once_deliveries() -> None:
    """The guarantees would also hold in a run without deliveries."""
    handed = 0
    for seed in SEEDS:
        began = Run(_plan(seed, "once"), NONE)
        began.execute()
        began.front.close()
        handed += sum(isinstance(event, Handed) for event in began.history.events)
    assert handed > 100


@pytest.mark.release
@pytest.mark.parametrize("guest", ["poisoned", "once"])
def test_the_same_seed_gives_the_same_trace(guest: str) -> None:
    assert run(_plan(3, guest)).trace == run(_plan(3, guest)).trace
