"""Does the job with Celery on one Redis: ``delay`` after the commit, late acks, and two processes."""

from __future__ import annotations

from typing import Any

from celery import Celery
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

from benchmarks.service.shop import Invoice, Order, OrderPlaced, Shop


class OnCelery(Shop):
    def __init__(self, url: str, broker: str) -> None:
        super().__init__(url, broker)
        sessions = sessionmaker(create_engine(url, pool_pre_ping=True))
        self._app = Celery(broker=broker)
        self._app.conf.update(
            task_acks_late=True, task_reject_on_worker_lost=True, worker_prefetch_multiplier=16
        )

        def bill(**fields: Any) -> None:
            with sessions.begin() as db:
                db.add(Invoice(**OrderPlaced(**fields).model_dump()))

        self._task = self._app.task(name="bill", ignore_result=True)(bill)

    async def place(self, order: OrderPlaced) -> None:
        async with self.sessions.begin() as db:
            db.add(Order(**order.model_dump()))
        self._task.delay(**order.model_dump())

    def work(self) -> None:
        self._app.worker_main(
            ["worker", "-c2", "--without-mingle", "--without-gossip", "--without-heartbeat"]
        )
