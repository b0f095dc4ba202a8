"""Runs a worker of the drill ``bad-day``. The arguments are the endpoints and the SQLite file."""

from __future__ import annotations

import asyncio
import sqlite3
import sys
import time
from contextlib import closing

import holdfast


async def work(endpoints: str, database: str) -> None:
    """Book orders until SIGTERM. A bad order fails at every attempt, in the way that it names."""
    bus = holdfast.connect(endpoints)
    retry, breaker = holdfast.Retry(initial=0.2, maximum=2), holdfast.Breaker(failures=10, rest=1)

    def insert(order: str) -> None:
        with closing(sqlite3.connect(database, timeout=0.5)) as connection, connection:
            connection.execute("PRAGMA synchronous = OFF")
            connection.execute("INSERT OR IGNORE INTO booked VALUES (?, ?)", (order, time.monotonic()))

    @bus.subscriber(
        "orders", group="ledger", ordering="key", concurrency=8, timeout=2, retry=retry, breaker=breaker
    )
    async def book(order: str) -> None:
        if (seconds := {"fails": 0, "fails slowly": 1, "hangs": 3600}.get(order)) is not None:
            await asyncio.sleep(seconds)
            raise ValueError(order)
        await asyncio.to_thread(insert, order)

    async with bus:
        await bus.run()


if __name__ == "__main__":
    asyncio.run(work(*sys.argv[1:]))
