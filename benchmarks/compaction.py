"""Measures compaction on three brokers: ``python -m benchmarks compaction``.

1. A topic with ``--records`` records of a tenth as many keys is compacted, after one of a tenth of that size.
   Meanwhile linearizable reads, each of which needs turns of the engines, show the longest stall.
2. A producer publishes to another topic, in turns alone and beside a compaction.
3. Keys are rewritten for ``--seconds`` beside other traffic, while the size of the data is sampled.

``--records 10000000 --seconds 1800`` is the size for which compaction was designed.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import statistics
import time
from collections.abc import Sequence
from contextlib import suppress

import uvloop

import holdfast
from benchmarks.harness import local_cluster, pids_of
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import memory
from holdfast.chaos.processes import LocalCluster

_VALUE_BYTES = 100
_PER_CALL = 2_000
_PARTITIONS = 3
_CALLS_IN_FLIGHT = 4
#: Of the third part: records a second for each of the two topics, and the keys that they rewrite.
_RATE, _HOT_KEYS = 5_000, 10_000
_SAMPLES = 6


async def fill(bus: holdfast.Client, topic: str, records: int, keys: int) -> None:
    """Create a compacted topic, and write every key and then random ones."""
    await bus.create_topic(topic, partitions=_PARTITIONS, compact_after_ms=1)
    draw, starts = random.Random(1), iter(range(0, records, _PER_CALL))

    async def work() -> None:
        for start in starts:
            numbers = range(start, min(start + _PER_CALL, records))
            chosen = [b"key-%d" % (number if number < keys else draw.randrange(keys)) for number in numbers]
            await bus.publish_many(topic, [draw.randbytes(_VALUE_BYTES) for _ in chosen], keys=chosen)

    await asyncio.gather(*(work() for _ in range(_CALLS_IN_FLIGHT)))


async def probe(bus: holdfast.Client, pids: list[int], until: asyncio.Future[int]) -> tuple[float, int]:
    """Return the slowest linearizable read in seconds, and the largest growth of a broker's memory."""
    before, slowest, growth = memory(pids), 0.0, 0
    while not until.done():
        began = time.monotonic()
        await bus.cut()
        slowest = max(slowest, time.monotonic() - began)
        growth = max(growth, *(now - was for now, was in zip(memory(pids), before, strict=True)))
        await asyncio.sleep(0.01)
    return slowest, growth


async def one_pass(bus: holdfast.Client, pids: list[int], records: int) -> float:
    """Fill a topic, compact it, print the result, and return the seconds that the pass took."""
    topic, keys = f"pass-{records}", records // 10
    await fill(bus, topic, records, keys)
    began = time.monotonic()
    compacting = asyncio.ensure_future(bus.compact_topic(topic))
    slowest, growth = await probe(bus, pids, compacting)
    seconds = time.monotonic() - began
    if compacting.result() != records - keys:
        raise SystemExit(f"the pass removed {compacting.result():,} records, and not {records - keys:,}")
    print(
        f"{records:,} records of {keys:,} keys: {seconds:.1f} s; the slowest linearizable read took "
        f"{slowest * 1_000:.0f} ms; memory grew by {growth / 1e6:.0f} MB"
    )
    return seconds


async def publish_for(bus: holdfast.Client, seconds: float) -> float:
    """Publish to the other topic as fast as the brokers take it, and return the records a second."""
    began, values, calls = time.monotonic(), [bytes(_VALUE_BYTES)] * _PER_CALL, 0

    async def work() -> None:
        nonlocal calls
        while not calls or time.monotonic() - began < seconds:
            await bus.publish_many("other", values)
            calls += 1

    await asyncio.gather(*(work() for _ in range(_CALLS_IN_FLIGHT)))
    return calls * _PER_CALL / (time.monotonic() - began)


async def beside(bus: holdfast.Client, records: int, options: argparse.Namespace) -> None:
    """Print how fast a producer is beside a compaction, as a share of its usual speed."""
    await bus.create_topic("other", partitions=_PARTITIONS)
    await fill(bus, "beside", records, records // 10)
    ratios = []
    for _ in range(options.rounds):
        alone = await publish_for(bus, options.turn)
        await bus.change_topic("beside", compact_after_ms=1)
        compacting = asyncio.ensure_future(bus.compact_topic("beside"))
        ratios.append(await publish_for(bus, options.turn) / alone)
        if compacting.done() and not options.quick:
            raise SystemExit("the compaction ended before the measurement; give more --records")
        await bus.change_topic("beside", compact_after_ms=0)
        await compacting
    shown = ", ".join(f"{ratio:.2f}" for ratio in ratios)
    print(f"publishing beside a compaction: {statistics.median(ratios):.2f} of the usual speed ({shown})")


async def measure_passes(cluster: LocalCluster, options: argparse.Namespace) -> None:
    """Run the first two parts."""
    pids = pids_of(cluster)
    async with holdfast.connect(cluster.endpoints) as bus:
        small = await one_pass(bus, pids, options.records // 10)
        large = await one_pass(bus, pids, options.records)
        print(f"ten times the data took {large / small:.1f} times as long")
        await beside(bus, min(options.records, 1_000_000), options)


async def measure_disk(cluster: LocalCluster, options: argparse.Namespace) -> None:
    """Rewrite keys beside a topic with a short retention, and print the size of the data over time."""
    draw, sizes, written = random.Random(2), [], 0
    async with holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("hot", partitions=_PARTITIONS, compact_after_ms=1_000)
        await bus.create_topic("traffic", partitions=_PARTITIONS, retention_ms=2_000)

        async def write() -> None:
            nonlocal written
            while True:
                keys = [b"key-%d" % draw.randrange(_HOT_KEYS) for _ in range(_RATE // 20)]
                values = [draw.randbytes(_VALUE_BYTES) for _ in keys]
                both = bus.publish_many("hot", values, keys=keys), bus.publish_many("traffic", values)
                await asyncio.gather(*both, asyncio.sleep(0.05))
                written += 2 * len(keys) * _VALUE_BYTES

        writing = asyncio.ensure_future(write())
        for _ in range(_SAMPLES):
            await asyncio.sleep(options.seconds / _SAMPLES)
            sizes.append((await bus.status()).data_bytes)
        writing.cancel()
        with suppress(asyncio.CancelledError):
            await writing
    shown = ", ".join(f"{size / 1e6:.1f}" for size in sizes)
    print(f"data of a broker while {written / 1e6:,.0f} MB were written in {options.seconds} s: {shown} MB")


OPTIONS = (
    BROKERS,
    Option("--records", 1_000_000, quick=2000),
    Option("--rounds", 5, quick=1, help="of the second part"),
    Option("--turn", 1.5, quick=0.05, help="seconds of each turn of the second part"),
    Option("--seconds", 40, quick=1, help="of the third part"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    """Parse the arguments, and measure on temporary clusters."""
    options = parse_options(__doc__, OPTIONS, arguments)
    # Only the benchmark begins passes in the first cluster. The second one keeps a short log.
    requested = {"HOLDFAST_MAINTENANCE_INTERVAL_MS": str(24 * 3_600_000)}
    background = {"HOLDFAST_MAINTENANCE_INTERVAL_MS": "1000", "HOLDFAST_QUOTA_BYTES": str(1 << 30)}
    for measure, settings in (measure_passes, requested), (measure_disk, background):
        with local_cluster(options.brokers, settings=settings) as cluster:
            uvloop.run(measure(cluster, options))


if __name__ == "__main__":
    main()
