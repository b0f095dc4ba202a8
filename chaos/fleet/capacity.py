"""Finds a fleet's capacity: the highest rate at which 99 % of the deliveries take less than a second."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from holdfast.chaos.fleet.control import Fleet
from holdfast.chaos.fleet.judge import LAG_SECONDS
from holdfast.errors import FailedPreconditionError

DELAY_SECONDS = 1.0
FIRST_RATE = 50.0
_LOWEST_RATE = 5.0


class Trial(NamedTuple):
    """Holds the result of one rate.

    Attributes:
        events: the events and jobs that were published.
        median, p99: the seconds from an event's due time to its first call in a group.
        lag: the most seconds by which an event loop of the clients was late.
    """

    rate: float
    events: int
    median: float
    p99: float
    lag: float

    @property
    def is_sustained(self) -> bool:
        return self.p99 < DELAY_SECONDS and self.lag < LAG_SECONDS

    def __str__(self) -> str:
        return (
            f"{self.rate:,.0f} events/s: median delay {self.median * 1e3:,.0f} ms, "
            f"p99 {self.p99 * 1e3:,.0f} ms, clients' lag {self.lag * 1e3:,.0f} ms"
        )


async def try_rate(fleet: Fleet, rate: float, seconds: float) -> Trial:
    """Publish at a rate for some seconds, and wait until all these events are handled."""
    began = time.monotonic()
    await fleet.set_rate(rate)
    await asyncio.sleep(seconds)
    await fleet.set_rate(0)
    await fleet.catch_up()
    ledger = fleet.ledger
    delays = sorted(delay for _, delay in ledger.delays(began)) or [math.inf]
    events = sum(event.due >= began for event in ledger.events)
    median, p99 = (delays[len(delays) * percent // 100] for percent in (50, 99))
    return Trial(rate, events, median, p99, ledger.longest_lag(began))


async def find_capacity(
    attempt: Callable[[float], Awaitable[Trial]], precision: float, first: float = FIRST_RATE, step: float = 2
) -> Trial:
    """Raise the rate until it is too high, narrow it down, and return the best trial.

    Args:
        precision: the search ends when a rate has failed that is at most this many times the result.
        first: the rate of the first trial.
        step: the factor by which the rate rises or falls, until one rate has held and another has failed.

    Raises:
        FailedPreconditionError: not even a few events a second are sustained.
    """
    best: Trial | None = None
    rate, too_high = first, math.inf
    while best is None or too_high > best.rate * precision:
        trial = await attempt(rate)
        if trial.is_sustained:
            best = trial
        else:
            too_high = rate
        if best is not None:
            rate = min(step * best.rate, math.sqrt(best.rate * too_high))
        elif (rate := rate / step) < _LOWEST_RATE:
            raise FailedPreconditionError(f"the fleet is too large for this machine; at {trial}")
    return best


async def refine_capacity(
    attempt: Callable[[float], Awaitable[Trial]], precision: float, estimate: float
) -> Trial:
    """Find the capacity with few long trials, given the rate that short trials have found.

    A backlog can grow unnoticed during a short trial, so the search begins two steps below the estimate.
    """
    step = 2.0
    while step >= precision:
        step = math.sqrt(step)
    return await find_capacity(attempt, precision, estimate / step**2, step)
