"""Compares a merged replay of ten topics with a replay of one topic: ``python -m benchmarks merged``.

Three local brokers hold the same records of 100 bytes twice: in one topic, and dealt out batch by batch to
ten topics of three partitions each. Small batches are the hard case, because the merge works on batches.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from statistics import median_low

import uvloop

import holdfast
from benchmarks.cost import Cost, cost_of
from benchmarks.harness import local_cluster, pids_of
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import usage
from holdfast.chaos.processes import LocalCluster

_TOPICS = 10
_ROUNDS = 3
_VALUE = bytes(100)


async def fill(bus: holdfast.Client, one: str, ten: list[str], batches: int, size: int) -> None:
    """Publish the same batches into one topic and into ten topics."""
    for topic in (one, *ten):
        await bus.create_topic(topic, partitions=3)

    async def publish(topics: list[str]) -> None:
        for number in range(batches):
            # One key keeps the records in one batch, and waiting keeps the client from joining batches.
            await bus.publish_many(topics[number % len(topics)], [_VALUE] * size, [str(number % 97)] * size)

    await asyncio.gather(publish([one]), publish(ten))


async def read(bus: holdfast.Client, topics: str | list[str], records: int) -> None:
    """Replay record by record, and check the number of records."""
    count = 0
    async for _ in bus.replay(topics):
        count += 1
    if count != records:
        raise SystemExit(f"the replay of {topics} gave {count} of {records} records")


async def measure(cluster: LocalCluster, batches: int, sizes: list[int]) -> None:
    """Print both speeds and their ratio for each size of batches."""
    pids = pids_of(cluster)
    async with holdfast.connect(cluster.endpoints) as bus:
        for size in sizes:
            one, ten, records = f"one-{size}", [f"ten-{size}.{n}" for n in range(_TOPICS)], batches * size
            await fill(bus, one, ten, batches, size)
            memory = usage(pids).anonymous_bytes
            singles: list[Cost] = []
            merges: list[Cost] = []
            for _ in range(_ROUNDS):
                singles.append(await cost_of(read(bus, one, records), pids))
                merges.append(await cost_of(read(bus, ten, records), pids))
            single, merged = median_low(singles), median_low(merges)
            grown = (usage(pids).anonymous_bytes - memory) / 1e6
            print(f"batches of {size:>5,}, one topic   {single.describe(records, 'record')}")
            print(f"batches of {size:>5,}, ten topics  {merged.describe(records, 'record')}")
            print(f"speed of ten topics divided by one: {single.seconds / merged.seconds:.2f}")
            print(f"the brokers' memory grew by {grown:.1f} MB")


OPTIONS = (
    BROKERS,
    Option("--batches", 4_000, quick=20, help="batches of each size"),
    Option("--sizes", [1, 30, 500], type=int, nargs="+", help="records in a batch"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    """Parse the arguments, and measure on a temporary cluster."""
    options = parse_options(__doc__, OPTIONS, arguments)
    with local_cluster(options.brokers) as cluster:
        uvloop.run(measure(cluster, options.batches, options.sizes))


if __name__ == "__main__":
    main()
