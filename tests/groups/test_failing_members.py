"""Members of a defined group whose handlers fail, stop and die, judged over whole runs."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import msgspec
import pytest

from holdfast.chaos.checker.delivery_events import GroupDefined, Handed, SessionOver, Told
from holdfast.chaos.sim.clients.workers import Worker
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import Run, run
from holdfast.chaos.sim.sabotage import NONE
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.common.offset_runs import Range
from holdfast.storage import retries
from holdfast.storage.port import Writer

#: By key, in order, in no order, at most once; leaders change under all of them.
SEEDS = (1, 2, 7, 32, 41, 57, 246, 263, 291)


@pytest.mark.parametrize("seed", SEEDS)
def test_members_keep_their_guarantees_under_faults(seed: int) -> None:
    assert run(replace(make_plan(seed, changes=False), guests=("workers",))).violations == ()


@pytest.mark.release
def test_the_seeds_cover_every_outcome_and_member_deaths() -> None:
    """The guarantees would also hold in a run without failures."""
    told: Counter[str] = Counter()
    handed = deaths = 0
    for seed in SEEDS:
        began = Run(replace(make_plan(seed, changes=False), guests=("workers",)), NONE)
        began.execute()
        began.front.close()
        told.update(event.outcome for event in began.history.events if isinstance(event, Told))
        handed += sum(isinstance(event, Handed) for event in began.history.events)
        deaths += sum(isinstance(e, SessionOver) and not e.known for e in began.history.events)
    assert handed > 200
    assert deaths > 0
    assert {"ack", "nack", "park", "reject", "release"} <= set(told)


@pytest.mark.parametrize("guest", ["workers", "crew", "callers"])
def test_a_group_is_judged_although_its_members_die_at_their_start(guest, monkeypatch) -> None:
    """The checker skips a group whose definition is not in the history."""
    create = Worker._create

    async def die_first(self, bus):
        if self.life > 1:
            return await create(self, bus)
        self.world.at(self.now, self.kill)
        return False

    monkeypatch.setattr(Worker, "_create", die_first)
    began = Run(replace(make_plan(7, changes=False), nodes=1, faults=(), guests=(guest,)), NONE)
    try:
        began.cluster.start("n1")
        began.cluster.elect()
        began.workloads.start()
        events = began.history.events
        assert began.cluster.run_until(lambda: any(isinstance(e, GroupDefined) for e in events), 3.0)
    finally:
        began.front.close()


@pytest.mark.release
def test_the_same_seed_gives_the_same_trace() -> None:
    plan = replace(make_plan(7, changes=False), guests=("workers",))
    assert run(plan).trace == run(plan).trace


def _is_found(promises, seeds):
    """Run the seeds until one of them breaks one of these promises."""
    return any(
        violation.promise in promises
        for seed in seeds
        for violation in run(replace(make_plan(seed, changes=False), guests=("workers",))).violations
    )


def test_the_checker_finds_a_leader_that_ignores_claims(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without claims, a new leader gives a second member the records that the first still handles."""

    def hold(self: Flow, *_: object) -> list[Range]:
        return []

    monkeypatch.setattr(Flow, "hold", hold)
    assert _is_found({"key-overlap", "partition-order"}, (13, 32, 57))


def test_the_checker_finds_attempts_that_are_not_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    """A record that waits is remembered by every replica, with its attempts."""
    stock = retries.write

    def write(w: Writer, flow: bytes, offset: int, row: retries.RetryRow) -> None:
        stock(w, flow, offset, msgspec.structs.replace(row, attempts=0))

    monkeypatch.setattr(retries, "write", write)
    assert _is_found({"attempts-regress"}, SEEDS)
