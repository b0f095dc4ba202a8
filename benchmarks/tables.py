"""Measures how fast a table of a million keys loads: ``python -m benchmarks tables``.

Three local brokers get a value of 100 bytes for each key. Then a random half of the keys is written again,
and the topic is compacted, which leaves gaps in the old batches. With ``--nats``, a key-value bucket on three
NATS servers gets the same keys, and a watch reads it into a dictionary.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from statistics import median_low

import uvloop

import holdfast
from benchmarks.cost import cost_of
from benchmarks.harness import local_cluster, pids_of
from benchmarks.options import BROKERS, Option, parse_options
from holdfast.chaos.processes import LocalCluster

_TOPIC = "prices"
_ROUNDS = 3
_PER_CALL = 1_000
_COMPACT_AFTER_MS = 1_000


async def report(name: str, load: Callable[[], Awaitable[int]], pids: Sequence[int], keys: int) -> float:
    """Load several times, print the median cost, and return its seconds."""

    async def checked() -> None:
        if (loaded := await load()) != keys:
            raise SystemExit(f"{name} has loaded {loaded} of {keys} keys")

    cost = median_low([await cost_of(checked(), pids) for _ in range(_ROUNDS)])
    print(f"{name:<24}{cost.seconds:7.2f} s {cost.describe(keys, 'key')}")
    return cost.seconds


async def measure_holdfast(cluster: LocalCluster, rows: dict[str, bytes]) -> float:
    """Return the seconds that the table of the compacted topic takes to load."""
    pids = pids_of(cluster)
    async with holdfast.connect(cluster.endpoints) as bus:

        async def write(keys: list[str]) -> None:
            for first in range(0, len(keys), _PER_CALL):
                some = keys[first : first + _PER_CALL]
                await bus.publish_many(_TOPIC, [rows[key] for key in some], some)

        async def load() -> int:
            async with bus.table(_TOPIC) as table:
                return len(table)

        await bus.create_topic(_TOPIC, partitions=3, compact_after_ms=_COMPACT_AFTER_MS)
        await write(list(rows))
        await report("Holdfast, written once", load, pids, len(rows))
        await write(random.Random(1).sample(list(rows), len(rows) // 2))
        await asyncio.sleep(_COMPACT_AFTER_MS / 1000)
        await bus.compact_topic(_TOPIC)
        return await report("Holdfast, compacted", load, pids, len(rows))


async def measure_nats(rows: dict[str, bytes]) -> float:
    """Return the seconds that a watch takes to load the bucket."""
    # Only this comparison needs NATS's clients.
    from benchmarks.peers import nats_buckets  # noqa: PLC0415
    from benchmarks.peers.nats import Cluster  # noqa: PLC0415

    async with Cluster.temporary() as cluster:
        address = await nats_buckets.fill(cluster, _TOPIC, rows)
        pids = [pids[0] for pids in cluster.pids()]
        return await report("NATS", partial(nats_buckets.watch, address, _TOPIC), pids, len(rows))


OPTIONS = (
    BROKERS,
    Option("--keys", 1_000_000, quick=500),
    Option("--nats", action="store_true", help="also measure a key-value watch of NATS"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    """Parse the arguments, and measure on temporary clusters."""
    options = parse_options(__doc__, OPTIONS, arguments)
    rng = random.Random(0)
    rows = {f"key-{number}": rng.randbytes(100) for number in range(options.keys)}
    with local_cluster(options.brokers) as cluster:
        ours = uvloop.run(measure_holdfast(cluster, rows))
    if options.nats:
        print(f"speed of Holdfast divided by NATS: {uvloop.run(measure_nats(rows)) / ours:.1f}")


if __name__ == "__main__":
    main()
