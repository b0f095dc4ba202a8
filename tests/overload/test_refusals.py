"""Publishers keep their promises while brokers refuse their requests and reservations at random."""

from dataclasses import replace

from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.run import run
from holdfast.client.publishing.reservations import Reservations

CRASH = Fault(0.8, "crash", "leader", "n1", 0.3, 0.5)
PLAN = Plan(seed=3, nodes=3, settings=1, storm=3.0, faults=(CRASH,), guests=("floods", "refusals"))


def test_reservations_are_granted_and_refused_only_with_the_guest(monkeypatch):
    granted, reserve = [], Reservations._reserve

    async def noted(*arguments):
        granted.append(answer := await reserve(*arguments))
        return answer

    monkeypatch.setattr(Reservations, "_reserve", noted)
    assert not run(replace(PLAN, guests=("floods",))).violations
    assert not granted
    assert not run(PLAN).violations
    assert set(granted) == {True, False}
