"""Request and reply: a caller asks a service for prices, and waits for the answers."""

import asyncio
import os
from dataclasses import dataclass

import holdfast
from holdfast.errors import RequestRejectedError

bus = holdfast.connect(os.environ.get("HOLDFAST_ENDPOINTS", "127.0.0.1:7450"))
PRICES = {"lamp": 4900, "bulb": 350}


@dataclass
class Price:
    cents: int


@bus.subscriber("prices.quote", group="pricing", ordering="none", concurrency=8, reply=True)
async def quote(article: str) -> Price:
    if article not in PRICES:
        raise holdfast.RejectRecord(f"we sell no {article}")
    return Price(PRICES[article])


async def main() -> None:
    async with bus, asyncio.TaskGroup() as tasks:
        await bus.create_topic("prices.quote", retention="1d", if_not_exists=True)
        tasks.create_task(bus.run(signals=False))  # Usually, the worker is another program.
        for article in ("lamp", "piano"):
            try:
                print(article, await bus.request("prices.quote", article, reply=Price, timeout=30))
            except RequestRejectedError as rejection:
                print(rejection)
        bus.stop()


asyncio.run(main())
