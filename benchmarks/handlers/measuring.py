"""The measurement of one row, which is the same for both systems."""

from __future__ import annotations

import asyncio
import gc
import os
import statistics
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import NamedTuple, Protocol

from benchmarks.handlers.rows import Payment, Row, check
from benchmarks.usage import processor_seconds

_LIVE_RATE = 100
_PATIENCE_SECONDS = 120


class Application(Protocol):
    """A publisher and a handler of one topic. An exactly-once handler copies each record to another topic."""

    #: Whether the system promises to keep each key's records in order.
    ordered: bool

    async def fill(self, payments: Sequence[Payment]) -> None:
        """Publish a backlog."""

    async def publish(self, payment: Payment) -> None:
        """Publish one record, and wait for its acknowledgement. A request passes its reply to ``see``."""

    def handling(self, see: Callable[[Payment], None]) -> AbstractAsyncContextManager[None]:
        """Run a handler that calls ``see`` last. On exit, wait until its acknowledgements are stored."""

    async def results(self) -> list[Payment]:
        """Read the copies that the exactly-once handler stored."""


class Result(NamedTuple):
    """Holds records a second, or milliseconds for a live row, and the processor time for each record."""

    figure: float
    worker_micros: float = 0
    #: The time of the busiest server.
    server_micros: float = 0


async def measure(application: Application, row: Row, scale: float, servers: Sequence[int]) -> Result:
    """Measure a row beside the processes ``servers``. Raise RuntimeError for a wrong result."""
    payments, done, loop = row.payments(scale), asyncio.Event(), asyncio.get_running_loop()
    finish = partial(loop.call_soon_threadsafe, done.set) if row.threaded else done.set
    handled: list[Payment] = []
    handled_at: dict[int, float] = {}
    used: list[list[float]] = []

    def read_clocks() -> None:
        used.append([processor_seconds(pid) for pid in (os.getpid(), *servers)])

    def see(payment: Payment) -> None:
        if not handled:
            read_clocks()
        handled.append(payment)
        handled_at.setdefault(payment.number, time.perf_counter())
        if len(handled_at) == len(payments) and not done.is_set():
            read_clocks()
            finish()

    if not row.live:
        await application.fill(payments)
    # Otherwise the number of imports decides whether the first full collection falls into a short row.
    gc.collect()
    try:
        async with asyncio.timeout(_PATIENCE_SECONDS), application.handling(see):
            sent_at = await _publish_steadily(application, payments) if row.live else {}
            await done.wait()
    except TimeoutError as error:
        raise RuntimeError(f"timed out with {len(handled_at)} of {len(payments)} records handled") from error

    check(payments, handled, once=False, ordered=application.ordered)
    if row.exactly_once:
        check(payments, await application.results(), once=True, ordered=application.ordered)
    if row.live:
        waits = [handled_at[number] - sent for number, sent in sent_at.items()]
        # The first records wait for the start.
        return Result(statistics.median(waits[len(waits) // 5 :]) * 1e3)
    rate = (len(payments) - 1) / (max(handled_at.values()) - min(handled_at.values()))
    worker, *others = (
        (last - first) / len(payments) * 1e6 for first, last in zip(used[0], used[-1], strict=True)
    )
    return Result(rate, worker, max(others))


async def _publish_steadily(application: Application, payments: Sequence[Payment]) -> dict[int, float]:
    """Publish at a fixed rate, however slow the answers are. Return when each publish began."""
    sent_at, start = {}, time.perf_counter()
    async with asyncio.TaskGroup() as tasks:
        for payment in payments:
            await asyncio.sleep(start + payment.number / _LIVE_RATE - time.perf_counter())
            sent_at[payment.number] = time.perf_counter()
            tasks.create_task(application.publish(payment))
    return sent_at
