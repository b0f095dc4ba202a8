"""Large requests take turns only on a slow link, and no turn is lost."""

import asyncio

import pytest

from holdfast.client.transport.slow_link import LinkState
from holdfast.client.transport.turns import Turns
from holdfast.errors import DeadlineExceededError
from tests.support.clocks import in_virtual_time

SIZE = 200_000


class Link:
    """Answers each request after a second, or after the seconds that it is given."""

    def __init__(self, *, has_timed_out=True):
        self.now = asyncio.get_running_loop().time
        self.state = LinkState(self.now)
        self.turns = Turns(self.state)
        if has_timed_out:
            self.state.timed_out(SIZE)

    async def send(self, seconds=1, timeout=30, size=SIZE):
        """Return how long the request has waited for its turn."""
        began = self.now()
        async with self.turns.take(size, timeout) as load:
            waited = round(self.now() - began)
            await asyncio.sleep(seconds)
            self.state.answered(load, seconds, size)
        return waited

    async def send_all(self, count, seconds=1):
        return await asyncio.gather(*[self.send(seconds) for _ in range(count)])


@in_virtual_time
async def test_nothing_waits_on_a_link_without_timeouts():
    assert set(await Link(has_timed_out=False).send_all(100, seconds=3)) == {0}


@in_virtual_time
async def test_slow_answers_keep_the_turns_and_quick_ones_double_the_room():
    link = Link()
    for _ in range(20):
        assert await link.send_all(3, seconds=5) == [0, 5, 10]
    waits = await link.send_all(12)
    assert (waits[:3], max(waits)) == ([0, 1, 1], 3)


@in_virtual_time
async def test_the_turns_end_two_minutes_after_the_last_sign_of_a_slow_link():
    link = Link()
    await asyncio.sleep(121)
    for _ in range(2):
        assert await link.send_all(3, seconds=4) == [0, 0, 0]


@in_virtual_time
async def test_transactions_that_brokers_hold_back_start_no_turns():
    link = Link(has_timed_out=False)
    link.state.shrink(SIZE)
    for _ in range(2):
        assert await link.send_all(3, seconds=4) == [0, 0, 0]


@in_virtual_time
async def test_a_request_with_enough_time_goes_before_one_that_would_waste_its_turn():
    link = Link()
    first, old = asyncio.create_task(link.send(25, size=5 * SIZE)), asyncio.create_task(link.send(8))
    await asyncio.sleep(20)
    assert (await link.send(8), await first) == (5, 0)
    with pytest.raises(DeadlineExceededError, match="waited for its turn"):
        await old


@pytest.mark.parametrize("cancelled", [0, 1])
@in_virtual_time
async def test_a_cancelled_request_passes_its_turn_on(cancelled):
    link = Link()
    tasks = [asyncio.create_task(link.send(4)) for _ in range(3)]
    await asyncio.sleep(1)
    tasks[cancelled].cancel()
    assert await tasks[2] == (4 if cancelled else 5)


@in_virtual_time
async def test_a_request_that_brokers_hold_back_keeps_its_turn_only_while_its_bytes_may_travel():
    link = Link()
    for wait in 6, 0:  # At first the link's speed is unknown, so the least one counts.
        link.state.timed_out(SIZE)
        held = asyncio.create_task(link.send(seconds=30))
        await asyncio.sleep(0)
        assert await link.send(seconds=0.01) == wait
        held.cancel()
        await asyncio.wait([held])


@in_virtual_time
async def test_brokers_that_hold_each_request_for_seconds_do_not_keep_a_fast_link_narrow():
    async def keep_sending():
        return [await link.send(seconds=3.6) for _ in range(10)]

    link = Link()
    waits = await asyncio.gather(*[keep_sending() for _ in range(20)])
    assert {max(each[6:]) for each in waits} == {0}
