"""Measures how long critical records take to reach a member, and a transaction to consume them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import holdfast
from holdfast.chaos.drills.curves import Curve
from holdfast.chaos.drills.scene import Scene
from holdfast.client.consuming.membership import Membership

_TOPIC, _RESULTS = "probe", "probe-results"
_PAUSE_S = 0.1


class CriticalProbe:
    """Sends one record after the other.

    Attributes:
        deliveries: times (begun, ended) from a publish until the member had its record.
        transactions: the same of the transactions, which publish to a bulk topic.
    """

    def __init__(self, scene: Scene) -> None:
        self.deliveries: list[tuple[float, float]] = []
        self.transactions: list[tuple[float, float]] = []
        self._scene = scene
        self._running = False

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Measure while the block runs, and until the last record is through; then plot the times."""
        bus = await self._scene.load.connect()
        await bus.create_topic(_TOPIC, priority="critical")
        await bus.create_topic(_RESULTS, priority="bulk")
        await bus.put_group(_TOPIC, holdfast.GroupDefinition(topics=[_TOPIC], semantics="exactly_once"))
        async with bus.join(_TOPIC) as member:
            self._running = True
            task = asyncio.create_task(self._measure(bus, member))
            try:
                yield
                self._running = False
                await task
            finally:
                task.cancel()
        lines = {
            name: [(begun, (ended - begun) * 1e3) for begun, ended in times]
            for name, times in (("publish to delivery", self.deliveries), ("transaction", self.transactions))
        }
        self._scene.curves.append(Curve("milliseconds that a critical record takes", lines))

    async def _measure(self, bus: holdfast.Client, member: Membership) -> None:
        now, records = self._scene.now, aiter(member)
        while self._running:
            begun = now()
            await bus.publish(_TOPIC, b"probe")
            record = await anext(records)
            delivered = now()
            async with bus.transaction() as transaction:
                transaction.publish(_RESULTS, record.value)
                transaction.consume(record)
            self.deliveries.append((begun, delivered))
            self.transactions.append((delivered, now()))
            await asyncio.sleep(_PAUSE_S)
