"""A backlog counts as drained only when the fleet has caught up with the events that came meanwhile."""

import pytest

from holdfast.chaos.fleet.recovery import drain, recovery_seconds
from holdfast.errors import DeadlineExceededError


async def seconds_to_drain(load):
    """Drain a minute's events in virtual time, while the traffic takes this share of the capacity."""
    now, handled_until = 0.0, -60.0

    async def catch_up():
        nonlocal now, handled_until
        now, handled_until = now + (now - handled_until) * load, now

    await drain(catch_up, lambda: now)
    return now


@pytest.mark.parametrize(("load", "seconds"), [(0.5, 60), (0.7, 140)])
async def test_a_fleet_drains_its_backlog_with_its_spare_capacity(load, seconds):
    assert await seconds_to_drain(load) == pytest.approx(seconds, abs=3)


@pytest.mark.parametrize("load", [0.9, 1.0, 1.25])
async def test_a_fleet_that_stays_behind_fails_although_it_handles_each_event(load):
    with pytest.raises(DeadlineExceededError, match="the backlog does not drain"):
        await seconds_to_drain(load)


def test_a_recovery_ends_with_the_call_of_the_last_late_event():
    assert recovery_seconds([(8, 7), (16, 1.5), (30, 0.9)], since=10) == 7.5
    assert recovery_seconds([(2, 3), (30, 0.9)], since=10) == 0
