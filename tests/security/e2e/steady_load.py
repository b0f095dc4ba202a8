"""Clients that publish without a pause while the certificates of a cluster change."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import holdfast
from holdfast.chaos.processes import LocalCluster
from tests.support.waiting import eventually


class Load:
    """Publishes one number after the other until it is told to stop; none of them may fail."""

    def __init__(self, bus: holdfast.Client, name: str) -> None:
        self._bus = bus
        self._name = name
        self._stopping = False
        self._ended = asyncio.Event()
        self.published = 0

    async def run(self) -> None:
        while not self._stopping:
            await self._bus.publish("t", f"{self._name} {self.published}", key=self._name)
            self.published += 1
        self._ended.set()

    async def stop(self) -> None:
        """Return once the last record is published."""
        self._stopping = True
        await self._ended.wait()

    async def wait_for(self, more: int) -> None:
        """Return after so many more records."""
        until = self.published + more
        await eventually(lambda: self.published >= until)


@asynccontextmanager
async def load(bus: holdfast.Client, name: str) -> AsyncIterator[Load]:
    running = Load(bus, name)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(running.run())
        yield running
        await running.stop()


async def check_replicas(cluster: LocalCluster, published: dict[str, int]) -> None:
    """Every broker has every record once."""
    expected = Counter(f"{name} {n}".encode() for name, count in published.items() for n in range(count))
    for broker in cluster.brokers.values():
        async with holdfast.connect(
            broker.endpoint, discover=False, credentials=cluster.security.credentials()
        ) as bus:
            assert Counter([r.value async for r in bus.replay("t", linearizable=True)]) == expected
