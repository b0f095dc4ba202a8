"""Runs one process of a system: ``ROLE NAME DATABASE_URL BROKER``.

The role is ``work``, ``relay`` or ``web``. The web process takes a command from each line of its input, and
answers it with a line. It is a process of its own, so that a release's requests run that release's code.
"""

from __future__ import annotations

import asyncio
import json
import random
import sys
import time

from benchmarks.service.shop import WRITERS, OrderPlaced, Shop
from benchmarks.service.systems import SYSTEMS

_CUSTOMERS = 100


class Web:
    """Places orders, which it numbers from 0."""

    def __init__(self, shop: Shop) -> None:
        self._shop, self._placed, self._gaps = shop, 0, random.Random(1)

    async def serve(self) -> None:
        """Run the commands until the input ends."""
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, *arguments = json.loads(line)
            print(json.dumps(await getattr(self, name)(*arguments)), flush=True)
        await self._shop.engine.dispose()

    async def prepare(self) -> None:
        """Create the tables, and whatever else the system needs."""
        await self._shop.prepare()

    async def place(self, orders: int, rate: float | None) -> int:
        """Place orders at random times, or at once without a rate. Return the number of all orders so far."""
        due = time.monotonic()
        for _ in range(orders):
            if rate is not None:
                due += self._gaps.expovariate(rate)
                await asyncio.sleep(due - time.monotonic())
            await self._place()
        return self._placed

    async def write(self, seconds: float) -> float:
        """Let several writers place orders without a pause, and return their commits a second."""
        before, began = self._placed, time.monotonic()

        async def write() -> None:
            while time.monotonic() < began + seconds:
                await self._place()

        await asyncio.gather(*(write() for _ in range(WRITERS)))
        return (self._placed - before) / (time.monotonic() - began)

    async def _place(self) -> None:
        number, self._placed = self._placed, self._placed + 1
        await self._shop.place(OrderPlaced(number=number, customer=f"c{number % _CUSTOMERS}"))


if __name__ == "__main__":
    role, system, *addresses = sys.argv[1:]
    opened = SYSTEMS[system].open(*addresses)
    if role == "web":
        asyncio.run(Web(opened).serve())
    else:
        getattr(opened, role)()
