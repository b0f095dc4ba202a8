"""Creates the topics, and publishes sample events."""

import asyncio

import holdfast

from .app import set_up
from .events import Issued, Paid


async def main() -> None:
    async with holdfast.connect() as bus:
        await set_up(bus)
        await bus.publish_many("rates", [1.0, 0.9], keys=["EUR", "USD"])
        for event in (
            Issued(1, "ada", 900),
            Issued(2, "eve", 500),
            Paid(1, "ada", 1000, "USD"),
            Paid(2, "eve", 500, "XXX"),
            Issued(3, "eve", 250),
        ):
            await bus.publish("invoices", event, key=event.customer)
        try:
            await bus.publish("invoices", {"type": "paid", "invoice": 3, "customer": "eve", "cents": "2.50"})
        except holdfast.SchemaError as error:
            print("refused:", error.path, error.rule)


if __name__ == "__main__":
    asyncio.run(main())
