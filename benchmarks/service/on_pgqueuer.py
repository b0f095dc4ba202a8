"""Does the job with PgQueuer on asyncpg and uvloop. It fetches ten jobs at once, and commits each alone."""

from __future__ import annotations

import asyncio
from typing import Any

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, Job, PgQueuer, PsycopgDriver, Queries

from benchmarks.service.shop import CONCURRENCY, Order, OrderPlaced, Shop, driver_connection


class _InTransaction(PsycopgDriver):
    """Skips the check for autocommit, so that the request uses the same driver as with the other systems."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection


class OnPgQueuer(Shop):
    async def prepare(self) -> None:
        await super().prepare()
        connection = await asyncpg.connect(self.dsn)
        await Queries(AsyncpgDriver(connection)).install()
        await connection.close()

    async def place(self, order: OrderPlaced) -> None:
        async with self.sessions.begin() as db:
            db.add(Order(**order.model_dump()))
            queries = Queries(_InTransaction(await driver_connection(db)))
            await queries.enqueue("bill", order.model_dump_json().encode())

    def work(self) -> None:
        uvloop.run(self._work())

    async def _work(self) -> None:
        queue, slots = (
            PgQueuer(AsyncpgDriver(await asyncpg.connect(self.dsn))),
            asyncio.Semaphore(CONCURRENCY),
        )

        @queue.entrypoint("bill")
        async def bill(job: Job) -> None:
            async with slots:
                await self.bill(OrderPlaced.model_validate_json(job.payload))

        await queue.run(batch_size=10, max_concurrent_tasks=20)
