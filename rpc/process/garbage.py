"""Garbage collection of a broker's process, in pauses that cause no election.

Python's collector stops all threads. Left to itself, it stops a leader with thousands of streams for longer
than its followers wait. So young objects are collected often, which is quick, and all objects seldom, after
the leader has asked its followers for patience.
"""

from __future__ import annotations

import asyncio
import gc
import math
import sys
from collections.abc import Callable

#: Young objects are collected at this count, and also every ``_YOUNG_S``. The timer is needed because the
#: count is allocations minus deallocations, which stays low while open streams keep replacing their objects.
_YOUNG = 20_000
_YOUNG_S = 0.5
_NEVER = (1 << 31) - 1
#: A full collection runs when the memory blocks have grown by this factor, and also after a fixed time.
_GROWTH = 1.5
_FULL_S = 300.0
#: Before a full collection, the broker announces a pause of this many seconds per memory block. That is
#: several times what a slow machine needs.
_BLOCK_S = 2e-6

#: This function runs work that stops the process for at most the given seconds; see ``Engine.stand_still``.
StandStill = Callable[[Callable[[], None], float], None]


class Collector:
    """Decides when all objects are collected.

    Args:
        blocks: counts the blocks of memory in use.
        now: monotonic seconds.
    """

    def __init__(
        self, stand_still: StandStill, now: float, blocks: Callable[[], int] = sys.getallocatedblocks
    ) -> None:
        self._stand_still = stand_still
        self._blocks = blocks
        self._frozen = self._kept = blocks()
        self._due = now + _FULL_S

    def step(self, now: float) -> None:
        """Collect young objects, and have all collected when that is due."""
        gc.collect(1)
        blocks = self._blocks()
        if blocks > self._kept * _GROWTH or now >= self._due:
            self._kept, self._due = blocks, now + _FULL_S
            # With PYTHONMALLOC=malloc, Python counts no blocks, so announce the longest possible pause.
            seconds = max(0, blocks - self._frozen) * _BLOCK_S if blocks else math.inf
            self._stand_still(self._collect_all, seconds)

    def _collect_all(self) -> None:
        gc.collect()
        self._kept = self._blocks()


def take_over(stand_still: StandStill) -> asyncio.Task[None]:
    """Take over this process's garbage collection for good, and return the task that collects."""
    # The objects that exist at the start live as long as the broker, so later collections can skip them.
    gc.collect()
    gc.freeze()
    gc.set_threshold(_YOUNG, 1, _NEVER)
    return asyncio.create_task(_run(stand_still))


async def _run(stand_still: StandStill) -> None:
    now = asyncio.get_running_loop().time
    collector = Collector(stand_still, now())
    while True:
        await asyncio.sleep(_YOUNG_S)
        collector.step(now())
