"""Decides whether a fleet's backlog has drained while new events kept coming, and how long that took."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable

from holdfast.chaos.fleet.capacity import DELAY_SECONDS
from holdfast.errors import DeadlineExceededError

#: At three quarters of its capacity, a fleet needs this long for the backlog of a minute.
_DRAIN_SECONDS = 180.0


async def drain(catch_up: Callable[[], Awaitable[None]], clock: Callable[[], float] = time.monotonic) -> None:
    """Let a fleet catch up again and again, until that takes less than a second.

    Catching up once proves nothing. A fleet that handles 80 of 100 events a second finishes each event in the
    end, but falls ever further behind.

    Raises:
        DeadlineExceededError: the backlog does not drain.
    """
    first = clock()
    while True:
        began = clock()
        await catch_up()
        behind, spent = clock() - began, clock() - first
        if behind < DELAY_SECONDS:
            return
        if spent > _DRAIN_SECONDS:
            raise DeadlineExceededError(
                f"the backlog does not drain: after {spent:.0f} s, the fleet is {behind:.1f} s behind"
            )


def recovery_seconds(delays: Iterable[tuple[float, float]], since: float) -> float:
    """Return the time from a moment until the last event began that had waited for a second, or else 0.

    Args:
        delays: see ``Ledger.delays``.
    """
    return max([since, *(due + delay for due, delay in delays if delay >= DELAY_SECONDS)]) - since
