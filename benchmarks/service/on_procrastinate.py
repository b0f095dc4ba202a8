"""Does the job with Procrastinate, which defers in the request's transaction and wakes by LISTEN."""

from __future__ import annotations

from typing import Any

import procrastinate

from benchmarks.service.shop import CONCURRENCY, Order, OrderPlaced, Shop, driver_connection


class OnProcrastinate(Shop):
    def __init__(self, url: str, broker: str) -> None:
        super().__init__(url, broker)
        connector = procrastinate.PsycopgConnector(conninfo=self.dsn, max_size=CONCURRENCY)
        self._app = procrastinate.App(connector=connector)

        async def bill(**fields: Any) -> None:
            await self.bill(OrderPlaced(**fields))

        self._task = self._app.task(name="bill", retry=5)(bill)

    async def prepare(self) -> None:
        await super().prepare()
        async with self._app.open_async():
            await self._app.schema_manager.apply_schema_async()

    async def place(self, order: OrderPlaced) -> None:
        async with self.sessions.begin() as db:
            db.add(Order(**order.model_dump()))
            await self._task.configure(connection=await driver_connection(db)).defer_async(
                **order.model_dump()
            )

    def work(self) -> None:
        self._app.run_worker(concurrency=CONCURRENCY)
