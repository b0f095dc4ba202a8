"""Runs reach dead minorities, missing volumes, interrupted changes, and upgrades from old levels."""

import pytest

from holdfast.chaos.checker.history import Keyed, Outcome, Publish
from holdfast.chaos.sim.environment.world import BEGIN
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.losses import LOSSES
from holdfast.chaos.sim.plans.plan import GUESTS, Plan
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import Run
from holdfast.chaos.sim.sabotage import NONE
from holdfast.cluster.levels import FIRST
from holdfast.common.feature_levels import LOWEST_SERVED


def finished(*faults, nodes=3, **options):
    run = Run(Plan(1, nodes, 1, 2.0, faults, **options), NONE)
    try:
        run.execute()
    finally:
        run.front.close()
    assert run.violations == []
    return run


def times(run, kind, text=""):
    return [BEGIN + at for at, noted, what in run.timeline.notes if noted == kind and text in what]


def acknowledged(run, begin, end):
    publishes = (event for event in run.history.events if isinstance(event, Publish))
    return [
        each for each in publishes if each.outcome is Outcome.OK and begin < each.started < each.ended < end
    ]


def test_seeds_draw_every_loss_and_every_guest():
    plans = [make_plan(seed) for seed in range(300)]
    assert LOSSES.keys() <= {fault.kind for plan in plans for fault in plan.faults}
    assert GUESTS.keys() == {guest for plan in plans for guest in plan.guests}


def test_only_a_minority_stays_dead_and_the_others_take_records():
    run = finished(Fault(0.5, "die", "n1", "n1", 0.1, 0.5), Fault(0.7, "die", "n2", "n1", 0.1, 0.5))
    (calm,) = times(run, "calm")
    assert times(run, "start", "n2")[1] < calm
    assert acknowledged(run, calm, times(run, "start", "n1")[1])


def test_two_voters_return_to_their_volumes():
    run = finished(Fault(0.5, "unmount", "n1", "n2", 0.6, 0.9), nodes=2)
    assert times(run, "mount", "n1")
    assert not acknowledged(run, times(run, "unmount")[0], *times(run, "mount", "n2"))


@pytest.mark.parametrize("options", [{"level": FIRST, "spares": 0}, {}])
def test_the_operator_mounts_a_volume_only_if_the_majority_needs_it(options):
    wipe = Fault(0.5, "wipe", "leader", "n2", 0.1, 0.5)
    assert times(finished(wipe, nodes=2, **options), "operator", "gets its volume back")
    assert not times(finished(wipe, nodes=3, **options), "operator")


@pytest.mark.parametrize("loss", ["die", "wipe"])
def test_a_loss_interrupts_a_change_of_the_voters(loss):
    run = finished(
        Fault(0.1, f"{loss}_in_change", "leader", "n1", 0.1, 0.88),
        Fault(0.5, "replace", "n2", "n4", 0.1, 0.9),
        spares=1,
    )
    assert 0 < times(run, loss)[0] - times(run, "members", "n1 n3 n4,")[0] < 0.03
    assert run.cluster.configuration.voters == {"n1", "n3", "n4"}


@pytest.mark.parametrize("level", [FIRST, LOWEST_SERVED - 1])
def test_clients_repeat_the_keys_of_old_data_after_the_upgrade(level):
    run = finished(Fault(1.0, "upgrade", "n1", "n1", 0.1, 0.9), level=level, spares=0, guests=("keyed",))
    upgraded = times(run, "upgrade")[0]
    stored = [each for each in run.history.events if isinstance(each, Keyed) and each.outcome is Outcome.OK]
    old = {each.idempotency_key for each in stored if each.ended < upgraded}
    assert old & {each.idempotency_key for each in stored if each.duplicate and each.started > upgraded}


@pytest.mark.parametrize(("level", "is_served"), [(FIRST, False), (FIRST + 1, True)])
def test_an_old_level_rises_without_a_dead_broker_unless_it_is_the_first(level, is_served):
    run = finished(Fault(0.5, "die", "n1", "n1", 0.1, 0.5), level=level, spares=0)
    assert bool(acknowledged(run, BEGIN, *times(run, "operator", "n1 is repaired"))) == is_served
