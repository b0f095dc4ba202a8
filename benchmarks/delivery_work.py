"""The workloads of ``delivery.py``, on brokers of whichever release this process imports.

    python benchmarks/delivery_work.py RECORDS BROKERS

It prints ``ready``, and then answers each name of a workload on standard input with records per second.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from pathlib import Path

import uvloop

import holdfast
from holdfast import GroupDefinition
from holdfast.chaos.processes import LocalCluster

VALUE = b"x" * 100
KEYS = 10_000
IN_FLIGHT = 64


async def by_partition(bus: holdfast.Client, group: str, count: int) -> float:
    """Records per second of 100 B, in order within partitions."""
    definition = GroupDefinition(topics=["whole"])
    async with bus.join(group, definition, max_in_flight=40_000) as member:
        left = count
        began = time.perf_counter()
        while left > 0:
            taken = await member.take(4_096)
            last: dict[int, holdfast.Record] = {}
            for record in taken:
                last[record.partition] = record
            for record in last.values():
                member.ack_through(record)
            left -= len(taken)
        await member.settled()
        return count / (time.perf_counter() - began)


async def by_key(bus: holdfast.Client, group: str, count: int) -> float:
    """Records per second of 100 B, one of a key at a time, 64 at once, each acked by itself."""
    definition = GroupDefinition(topics=["keyed"], ordering="key")
    member = bus.join(group, definition, max_in_flight=IN_FLIGHT, concurrency=IN_FLIGHT)
    async with member:
        left = count
        began = time.perf_counter()
        async for record in member:
            record.ack()
            left -= 1
            if not left:
                break
        await member.settled()
        return count / (time.perf_counter() - began)


async def subscribe(bus: holdfast.Client, group: str, count: int) -> float:
    """Measure records per second of a plain subscription with default arguments, each acked by itself."""
    async with bus.subscribe("whole", group) as subscription:
        left = count
        began = time.perf_counter()
        async for record in subscription:
            record.ack()
            left -= 1
            if not left:
                break
        await subscription.committed()
        return count / (time.perf_counter() - began)


#: With each workload, the part of the published records that it consumes: one in so many.
WORK = {"subscribe": (subscribe, 1), "partition": (by_partition, 1), "key": (by_key, 4)}


async def fill(bus: holdfast.Client, count: int) -> None:
    """Publish ``count`` records without keys to one topic, and as many with keys to another."""
    for topic in ("whole", "keyed"):
        await bus.create_topic(topic, partitions=3)
    await bus.publish_many("whole", [VALUE] * count)
    for i in range(count):
        bus.send("keyed", VALUE, key=b"key-%d" % (i % KEYS))
        if i % 10_000 == 0:
            await bus.drain()
    await bus.flush()


async def serve(endpoints: list[str], count: int) -> None:
    """Run the workloads that standard input names, each with a new group."""
    async with holdfast.connect(endpoints) as bus:
        await fill(bus, count)
        print("ready", flush=True)
        while name := (await asyncio.to_thread(sys.stdin.readline)).strip():
            work, share = WORK[name]
            print(await work(bus, f"{name}-{time.time_ns()}", count // share), flush=True)


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalCluster(Path(directory), int(sys.argv[2])) as cluster,
    ):
        cluster.wait_leader()
        uvloop.run(serve(cluster.endpoints, int(sys.argv[1])))


if __name__ == "__main__":
    main()
