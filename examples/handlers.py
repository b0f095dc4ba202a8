"""Handlers of a group: a record that is tried again, one that is given up, and its return."""

import asyncio
import os

import holdfast
from holdfast import RejectRecord, Retry, RetryLater

bus = holdfast.connect(os.environ.get("HOLDFAST_ENDPOINTS", "127.0.0.1:7450"))
known = {"ada": "Ada", "bob": "Bob"}
shipped: list[str] = []
all_shipped = asyncio.Event()


@bus.subscriber(
    "parcels",
    group="shipping",
    ordering="key",  # the parcels of a customer one by one, in order; customers side by side
    concurrency=8,
    retry=Retry(attempts=5, initial=0.1, maximum=1.0),
    dead_letter="parcels.dead",
)
async def ship(record: holdfast.Record) -> None:
    customer = (record.key or b"").decode()
    if record.attempt == 1 and record.value == b"lamp":
        raise RetryLater(0.2)  # the label may be unreadable; what follows for this customer waits
    if customer not in known:
        raise RejectRecord(f"nobody knows {customer!r}")  # another attempt would not help
    shipped.append(f"{record.value.decode()} to {known[customer]}")
    print("shipped", shipped[-1])
    if len(shipped) == 4:
        all_shipped.set()


async def main() -> None:
    async with bus:
        await bus.create_topic("parcels", partitions=3, if_not_exists=True)
        await bus.create_topic("parcels.dead", if_not_exists=True)
        parcels = ("eve", b"cup"), ("ada", b"lamp"), ("ada", b"bulb"), ("bob", b"book")
        for customer, parcel in parcels:
            await bus.publish("parcels", parcel, key=customer)
        running = asyncio.create_task(bus.run())

        letters: list[holdfast.DeadLetter] = []
        while not letters:
            await asyncio.sleep(0.1)
            letters = [letter async for letter in bus.dead_letters("parcels.dead")]
        for letter in letters:
            print("given up:", letter.value.decode(), "-", letter.errors[-1][1])

        known["eve"] = "Eve"
        redriven = await bus.redrive_dead_letters("parcels.dead")
        print("redriven:", redriven.redriven)
        await all_shipped.wait()
        bus.stop()  # or SIGTERM: what runs may end, all is settled, the group is left
        await running
    print(f"done: {len(shipped)} parcels, the lamp before the bulb")


asyncio.run(main())
