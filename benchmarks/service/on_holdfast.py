"""Does the job as the FastAPI tutorial does: with an outbox, the worker's relay, and ``once=database``."""

from __future__ import annotations

import asyncio
from typing import Any, ClassVar

from sqlalchemy.ext.asyncio import AsyncSession

import holdfast
from benchmarks.service.shop import CONCURRENCY, Base, Invoice, Order, OrderPlaced, Shop
from holdfast.integrations.sqlalchemy import Database


async def bill_one(order: OrderPlaced, db: AsyncSession) -> None:
    db.add(Invoice(**order.model_dump()))


async def bill_many(orders: list[OrderPlaced], db: AsyncSession) -> None:
    db.add_all(Invoice(**order.model_dump()) for order in orders)


class Tutorial(Shop):
    #: The handler's options beyond those of the tutorial.
    options: ClassVar[dict[str, Any]] = {}

    def __init__(self, url: str, broker: str) -> None:
        super().__init__(url, broker)
        self._database, self._topic = Database(self.sessions, Base.metadata), str(self.url.database)

    async def prepare(self) -> None:
        await super().prepare()
        async with holdfast.connect(self.broker) as bus:
            await bus.create_topic(self._topic, partitions=3, idempotency_ttl="1d")
            await bus.set_schema(self._topic, OrderPlaced)

    async def place(self, order: OrderPlaced) -> None:
        async with self.sessions.begin() as db:
            db.add(Order(**order.model_dump()))
            await self._database.put(db, self._topic, order, key=order.customer)

    def work(self) -> None:
        bus = holdfast.connect(self.broker)
        bus.subscriber(
            self._topic,
            group=self._topic,
            once=self._database,
            ordering="key",
            retry=holdfast.Retry(attempts=15),
            dead_letter=f"{self._topic}.dead",
            timeout=30,
            **self.options,
        )(bill_many if "batch" in self.options else bill_one)
        asyncio.run(self._run(bus))

    def relay(self) -> None:
        """Run a worker without a handler until its process is ended."""
        asyncio.run(self._run(holdfast.connect(self.broker)))

    async def _run(self, bus: holdfast.Client) -> None:
        bus.include(self._database)
        async with bus:
            await bus.run()


class Concurrent(Tutorial):
    options: ClassVar[dict[str, Any]] = {"concurrency": CONCURRENCY}


class Batched(Tutorial):
    options: ClassVar[dict[str, Any]] = {"batch": 100}
