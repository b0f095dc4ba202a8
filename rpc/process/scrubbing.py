"""Drives the scrub on the event loop: a step in a worker thread, then a pause."""

from __future__ import annotations

import asyncio
import logging

from holdfast.cluster.ports import Clock, EventSink
from holdfast.cluster.scrub import Scrub
from holdfast.errors import HoldfastError
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Store

logger = logging.getLogger("holdfast.rpc.scrubbing")

#: The scrub pauses this long after a failed step.
_PAUSE_S = 10.0
#: A pass begins at most this often, or a small store would keep an idle broker busy. After damage was found,
#: the next pass begins sooner, because one pass may not get all rows repaired.
_PASS_S, _DAMAGED_PASS_S = 60.0, 1.0
#: A pass is logged if damage has appeared or has gone, and otherwise no more often than this.
_QUIET_S = 3600.0


class Scrubbing:
    """Reads everything this node stores, again and again.

    Args:
        rate: the bytes to read per second. 0 turns the scrub off.
    """

    def __init__(
        self, store: Store, bridge: EngineBridge, clock: Clock, *, rate: int, emit: EventSink | None = None
    ) -> None:
        self._bridge = bridge
        self._clock = clock
        self._scrub = Scrub(store, self._report, rate=rate, emit=emit) if rate else None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        if self._scrub is not None:
            self._task = asyncio.create_task(self._run(self._scrub), name="holdfast-scrub")

    async def close(self) -> None:
        """Stop; a step under way ends first."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self, scrub: Scrub) -> None:
        passes = damaged = 0
        had_found = False
        began = logged_at = self._clock.monotonic()
        while True:
            now = self._clock.monotonic()
            try:
                # The step runs in a thread, because it may wait for the disk.
                due = await asyncio.to_thread(scrub.step, now)
            except HoldfastError as error:
                logger.error("scrub: %s; check the disk of this broker", error)
                due = now + _PAUSE_S
            if scrub.counters.passes > passes:
                counters = scrub.counters
                passes = counters.passes
                found, damaged = counters.damaged - damaged, counters.damaged
                has_found = found > 0
                if has_found != had_found or now - logged_at >= _QUIET_S:
                    had_found, logged_at = has_found, now
                    logger.info(
                        "scrub: everything has been read: %d rows so far, %d damaged in this pass",
                        counters.rows,
                        found,
                        extra={"rows": counters.rows, "damaged": found},
                    )
                due = max(due, began + (_DAMAGED_PASS_S if has_found else _PASS_S))
                began = due
            await asyncio.sleep(max(0.0, due - self._clock.monotonic()))

    def _report(self, damage: DamagedRowError) -> None:
        try:
            self._bridge.check_open().repair(damage)
        except HoldfastError as error:
            # The repair queue is full or the broker is stopping. The next pass finds the damage again.
            logger.debug("scrub: %s", error)
