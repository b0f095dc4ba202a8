"""Measures how long a leader takes to commit what it proposes."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from functools import partial

from holdfast.cluster.ports import Clock
from holdfast.cluster.results import Completed

#: Each bucket of the histogram is this much wider than the one before.
_GROWTH = 1.05
_SHORTEST_S = 1e-5
#: Only one proposal in this many seconds is timed. That is enough for a plot, and costs the other proposals
#: nothing.
_SAMPLE_INTERVAL_S = 0.01


class CommitTimes:
    """Collects the times in a histogram, so that its memory does not grow with the load."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._buckets: Counter[int] = Counter()
        self._next_sample = -math.inf

    def watch(self, proposal: asyncio.Future[Completed]) -> None:
        """Time a proposal that was just made, if a sample is due."""
        now = self._clock.monotonic()
        if now >= self._next_sample:
            self._next_sample = now + _SAMPLE_INTERVAL_S
            proposal.add_done_callback(partial(self._ended, now))

    def take(self) -> tuple[float, float] | None:
        """Return the median and the 99th percentile in seconds since the last call; None without commits."""
        buckets, self._buckets = self._buckets, Counter()
        return (_quantile(buckets, 0.5), _quantile(buckets, 0.99)) if buckets else None

    def _ended(self, began: float, proposal: asyncio.Future[Completed]) -> None:
        if not proposal.cancelled() and proposal.result().error is None:
            seconds = max(self._clock.monotonic() - began, _SHORTEST_S)
            self._buckets[round(math.log(seconds, _GROWTH))] += 1


def _quantile(buckets: Counter[int], share: float) -> float:
    left = share * buckets.total()
    for bucket in sorted(buckets):
        left -= buckets[bucket]
        if left <= 0:
            break
    return _GROWTH**bucket
