"""Clients of a cluster that is being upgraded; runs with the library of this release or of the last one.

usage: upgrade_load.py ENDPOINTS NAME

The first line of the output says that publishing begins.
Until standard input ends, records are published and two groups handle them in transactions. Some of their
handlers fail, and one group is sent back all the time. The topic ``shared`` is published to by the programs
of both releases, and read by one group of plain subscribers of both releases, which write what they have seen
to the topic ``seen``. Then everything is worked off, and the number of published records is printed: each of
them was acknowledged.
"""

from __future__ import annotations

import asyncio
import faulthandler
import logging
import sys
from collections.abc import Callable

import holdfast
from holdfast import Retry

PARTITIONS = 3
RATE = 20  # records a second
# On a busy machine, a fixed rate would pile up more records than the groups can work off in the test's time.
MAX_BACKLOG = 5 * RATE
SEEK_SECONDS = 0.7


def fails(number: int, attempt: int) -> bool:
    """Whether a handler fails with a record: some work at the second attempt, some never."""
    return is_dead(number) or (number % 10 == 3 and attempt == 1)


def is_dead(number: int) -> bool:
    return number % 40 == 7


async def main(endpoints: str, name: str) -> None:
    orders, bills, again, dead = (f"{name}.{topic}" for topic in ("orders", "bills", "again", "dead"))
    async with holdfast.connect(endpoints, connect_timeout=60, delivery_timeout=60) as bus:
        for topic in (orders, bills, again, dead, "shared", "seen"):
            await bus.create_topic(topic, partitions=PARTITIONS, if_not_exists=True)
        billed: set[bytes] = set()
        repeated: set[bytes] = set()

        @bus.subscriber(
            orders,
            group=f"{name}.billing",
            semantics="exactly_once",
            ordering="key",
            concurrency=8,
            # An attempt may be charged when a member loses its broker: enough are left for what works.
            retry=Retry(attempts=6, initial=0.05, multiplier=1),
            dead_letter=dead,
        )
        async def bill(record: holdfast.Record, tx: holdfast.Transaction) -> None:
            billed.add(record.value)
            if fails(int(record.value), record.attempt):
                raise ValueError(f"order {record.value!r}")
            tx.publish(bills, record.value, key=record.key)

        @bus.subscriber(
            orders, group=f"{name}.sent-back", semantics="exactly_once", ordering="none", concurrency=8
        )
        async def repeat(record: holdfast.Record, tx: holdfast.Transaction) -> None:
            repeated.add(record.value)
            tx.publish(again, record.value, key=record.key)

        handling = asyncio.create_task(bus.run(signals=False))
        seeking = asyncio.create_task(seek(bus, f"{name}.sent-back", orders))
        reading = asyncio.create_task(read_shared(bus))
        print("publishing", flush=True)
        published = await publish(bus, name, orders, handled=lambda: len(billed & repeated))
        seeking.cancel()
        await asyncio.gather(seeking, return_exceptions=True)
        while any(lag.records for lag in await bus.lag() if lag.topic in (orders, "shared")):
            if handling.done() or reading.done():
                break
            await asyncio.sleep(0.05)
        bus.stop()
        await handling
        if reading.done():
            await reading  # raises what ended it
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)
    print(published)


async def read_shared(bus: holdfast.Client) -> None:
    """Subscribe to the topic that both releases share; ack a record once it is known to have been seen."""

    async def see(record: holdfast.Record) -> None:
        await bus.publish("seen", record.value, key=record.key)
        record.ack()

    # One publish after another would fall far behind the publishers on a busy machine.
    async with bus.subscribe("shared", group="readers") as subscription, asyncio.TaskGroup() as tasks:
        async for record in subscription:
            tasks.create_task(see(record))


async def publish(bus: holdfast.Client, name: str, topic: str, handled: Callable[[], int]) -> int:
    """Publish numbers until standard input ends, and return how many. All of them have been acknowledged."""
    ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    under_way, shared = [], []
    while not ended.done():
        number = len(under_way)
        if number - handled() < MAX_BACKLOG:
            key = b"customer-%d" % (number % 17)
            under_way.append(bus.publish(topic, b"%d" % number, key=key))
            shared.append(bus.publish("shared", f"{name} {number}".encode(), key=key))
        await asyncio.sleep(1 / RATE)
    # The test waits 60 s for the end. If that does not come, its report shows what this program waited for.
    asyncio.get_running_loop().call_later(50, print_tasks)
    faulthandler.dump_traceback_later(55)
    await asyncio.gather(*under_way, *shared)
    return len(under_way)


def print_tasks() -> None:
    for task in asyncio.all_tasks():
        task.print_stack(file=sys.stderr)


async def seek(bus: holdfast.Client, group: str, topic: str) -> None:
    """Send a group back a little, again and again."""
    while True:
        await asyncio.sleep(SEEK_SECONDS)
        try:
            floors = {lag.partition: lag.floor for lag in await bus.lag(group) if lag.topic == topic}
            await bus.seek_group(group, topic, {n: max(0, floor - 3) for n, floor in floors.items()})
        except holdfast.HoldfastError as error:
            if not error.retriable:
                raise


if __name__ == "__main__":
    logging.disable(logging.ERROR)  # handlers that fail are part of it
    asyncio.run(main(*sys.argv[1:]))
