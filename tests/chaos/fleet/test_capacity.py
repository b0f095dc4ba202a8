"""The search for a fleet's highest rate."""

from unittest.mock import AsyncMock

import pytest

from holdfast.chaos.fleet.capacity import Trial, find_capacity, refine_capacity
from holdfast.errors import FailedPreconditionError


def machine(*, brokers=1e9, clients=1e9):
    """Return trials in which the brokers or the clients fall behind above these rates."""

    async def attempt(rate):
        return Trial(
            rate, 100, 0.01, p99=0.1 if rate <= brokers else 1.0, lag=0.1 if rate <= clients else 1.0
        )

    return attempt


@pytest.mark.parametrize("limit", [7, 49, 50, 170, 3_000])
@pytest.mark.parametrize("part", ["brokers", "clients"])
async def test_the_search_ends_just_below_the_limit(part, limit):
    assert limit / 1.1 <= (await find_capacity(machine(**{part: limit}), 1.1)).rate <= limit


@pytest.mark.parametrize(("limit", "trials"), [(100, 8), (150, 3), (160, 2), (175, 2), (200.5, 4), (260, 7)])
async def test_long_trials_find_the_limit_on_either_side_of_the_estimate(limit, trials):
    attempt = AsyncMock(side_effect=machine(brokers=limit))
    assert limit / 1.1 <= (await refine_capacity(attempt, 1.1, 200)).rate <= limit
    assert attempt.call_count <= trials


async def test_the_search_gives_up_if_no_rate_is_sustained():
    with pytest.raises(FailedPreconditionError, match="too large for this machine"):
        await find_capacity(machine(brokers=0), 1.1)
