"""Handlers that the SDK runs, hooks and all, judged over whole runs."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from holdfast.chaos.checker.delivery_events import SessionOver, Told, Transacted
from holdfast.chaos.checker.handler_events import Called, Hooked
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import Run, run
from holdfast.chaos.sim.sabotage import NONE
from holdfast.client.consuming.membership import Membership
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow

#: In order with hooks, by key, in no order; by transactions, at most once; batches and single records.
SEEDS = (2, 5, 6, 7, 13, 14, 24, 28, 60, 97, 107)
#: This seed draws a group that is ordered by key, and leaves the prefetch to its workers.
RUSH_SEED = 7


def _plan(seed: int) -> Plan:
    return replace(make_plan(seed, changes=False), guests=("crew",))


def test_handlers_keep_their_guarantees_in_runs_that_cover_every_event() -> None:
    seen: Counter[str] = Counter()
    for seed in SEEDS:
        began = Run(_plan(seed), NONE)
        began.execute()
        began.front.close()
        assert began.violations == [], seed
        for event in began.history.events:
            if isinstance(event, Called):
                seen["batch" if len(event.spots) > 1 else "call"] += 1
                seen["cancelled"] += event.cancelled is not None
            elif isinstance(event, Hooked):
                seen[event.hook] += 1
                seen["asked"] += event.asked is not None
                seen["failed"] += event.failed
            elif isinstance(event, Told):
                seen[event.outcome] += 1
            elif isinstance(event, SessionOver):
                seen["stopped" if event.orderly else "died"] += event.orderly or not event.known
            elif isinstance(event, Transacted):
                seen["transaction"] += 1
    assert seen["call"] > 200
    assert seen["batch"] > 20
    for what in ("cancelled", "assigned", "revoked", "asked", "failed", "stopped", "died", "transaction"):
        assert seen[what] > 2, what
    assert {"ack", "nack", "park", "release"} <= set(seen)


def test_quick_handlers_get_runs_and_a_changing_prefetch(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: Counter[str] = Counter()
    extend, resize = KeyedFlow.extend_run, Membership.set_max_in_flight

    def extending(*given):
        for pick in extend(*given):
            seen["in a run"] += 1
            yield pick

    def resizing(member: Membership, count: int) -> None:
        seen["grown" if count > member.link.core.credits.max_in_flight else "shrunk"] += 1
        resize(member, count)

    monkeypatch.setattr(KeyedFlow, "extend_run", extending)
    monkeypatch.setattr(Membership, "set_max_in_flight", resizing)
    assert not run(replace(_plan(RUSH_SEED), guests=("rush",))).violations
    assert seen["in a run"] > 20
    assert seen["grown"]
    assert seen["shrunk"]


@pytest.mark.release
@pytest.mark.parametrize("seed", [13, 24])
def test_the_same_seed_gives_the_same_trace(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    first = run(_plan(seed)).trace
    # As on a slow machine, the thread that watches for blocked loops now wakes during the run.
    monkeypatch.setattr("holdfast.client.handlers.loop_watch._ASKED", 1000)
    assert run(_plan(seed)).trace == first
