"""Places one system's orders, and reads from PostgreSQL when its worker has billed them."""

from __future__ import annotations

import asyncio
import random
import sys
from pathlib import Path
from typing import Any

from benchmarks.peers.processes import Process, until
from benchmarks.service.shop import OrderPlaced
from benchmarks.service.systems import SYSTEMS

_CUSTOMERS = 100
_PATIENCE_SECONDS = 300.0
#: The invoices are first counted this long after an order, so that the count does not delay the worker.
_UNDISTURBED_SECONDS = 0.2
_COMMITS = """
SELECT CAST(extract(epoch FROM pg_xact_commit_timestamp(xmin)) AS float) FROM {} WHERE number >= {}
ORDER BY number
"""


class Trial:
    """Measures one system, and collects its samples."""

    def __init__(self, name: str, url: str, broker: str, folder: Path) -> None:
        self.name, self.shop = name, SYSTEMS[name].open(url, broker)
        self._command = [sys.executable, "-m", "benchmarks.service.systems", name, url, broker]
        self._log = folder / f"{name}.log"
        self._workers: list[Process] = []
        self._placed = 0
        self._gaps = random.Random(1)
        self.rates: list[float] = []
        self.flowing_ms: list[float] = []
        self.quiet_ms: list[float] = []
        self.idle_statements: list[float] = []

    async def work_off(self, backlog: int) -> float:
        """Place orders while no worker runs, start a worker, and return its invoices a second."""
        await self.stop()
        for _ in range(backlog):
            await self._place()
        self._workers.append(Process(self._command, self._log))
        await self._until_billed()
        commits = await self._latest_commits("invoices", backlog)
        first = min(commits)
        return sum(at > first for at in commits) / (max(commits) - first)

    async def delays(self, orders: int, rate: float) -> list[float]:
        """Place orders at random times, and return each one's milliseconds from commit to commit."""
        now = asyncio.get_running_loop().time
        due = now()
        for _ in range(orders):
            due += self._gaps.expovariate(rate)
            await asyncio.sleep(due - now())
            await self._place()
        await self._until_billed()
        placed, billed = [await self._latest_commits(table, orders) for table in ("orders", "invoices")]
        return [(end - start) * 1e3 for start, end in zip(placed, billed, strict=True)]

    async def stop(self) -> None:
        """Stop the worker, and close the connections."""
        if self._workers:
            await self._workers.pop().end()
        await self.shop.engine.dispose()

    async def _place(self) -> None:
        await self.shop.place(OrderPlaced(number=self._placed, customer=f"c{self._placed % _CUSTOMERS}"))
        self._placed += 1

    async def _until_billed(self) -> None:
        async def is_billed() -> bool:
            return (await self._column("SELECT count(*) FROM invoices"))[0] >= self._placed

        await asyncio.sleep(_UNDISTURBED_SECONDS)
        await until(is_billed, _PATIENCE_SECONDS, f"the invoices of {self.name}", self._workers)
        if await self._column("SELECT number FROM invoices ORDER BY 1") != list(range(self._placed)):
            raise SystemExit(f"{self.name} has not written exactly one invoice for each order")

    async def _latest_commits(self, table: str, count: int) -> list[float]:
        return await self._column(_COMMITS.format(table, self._placed - count))

    async def _column(self, query: str) -> list[Any]:
        async with self.shop.engine.connect() as connection:
            return list((await connection.exec_driver_sql(query)).scalars())
