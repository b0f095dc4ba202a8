"""Measures the time and the processor time of reading, in the client and in the servers."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Sequence
from typing import NamedTuple

from benchmarks.usage import usage


class Cost(NamedTuple):
    """Holds the seconds that a read took on the clock, in this process, and in the servers."""

    seconds: float
    client: float
    servers: float

    def describe(self, count: int, unit: str) -> str:
        """Return the speed, and the processor time for each of ``count`` units."""
        return (
            f"{count / self.seconds:11,.0f} {unit}s/s; processor time per {unit}: "
            f"client {self.client / count * 1e6:.2f} µs, servers {self.servers / count * 1e6:.2f} µs"
        )


async def cost_of(work: Awaitable[object], pids: Sequence[int]) -> Cost:
    """Await some work, and return its cost. ``pids`` are the processes of the servers."""
    servers, client, began = usage(pids).cpu_seconds, time.process_time(), time.perf_counter()
    await work
    seconds = time.perf_counter() - began
    return Cost(seconds, time.process_time() - client, usage(pids).cpu_seconds - servers)
