"""``python -m benchmarks tenants``: how long tenants wait behind the backlog of another one.

Three local brokers, one topic of three partitions. One tenant has a million records waiting, then nine others
get 100 records each. A member works on 16 records at a time, each for a millisecond. It is timed from when it
joins until the records of the nine are handled, with ``fair_by`` and without. With it, the nine then get 100
records each again, while the backlog is still there.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Sequence

import uvloop

import holdfast
from benchmarks.harness import local_cluster
from benchmarks.options import BROKERS, Option, parse_options
from holdfast import GroupDefinition
from holdfast.chaos.processes import LocalCluster

TOPIC = "invoices"
BIG, SMALL = "big", [f"small-{number}" for number in range(1, 10)]
EACH = 100
IN_FLIGHT = 16
WORK_S = 0.001


async def publish(bus: holdfast.Client, tenant: str, count: int) -> None:
    await bus.publish_many(TOPIC, [b"x" * 100] * count, headers={"tenant": tenant})


class Work:
    """A member at work, and how long the records of the small tenants have waited."""

    def __init__(self) -> None:
        self.others = 0
        self._waits: list[float] = []
        self._since = time.perf_counter()
        self._slots = asyncio.Semaphore(IN_FLIGHT)
        self._all = asyncio.Event()

    async def run(self, member: holdfast.Membership) -> None:
        """Handle records until it is cancelled."""
        async with asyncio.TaskGroup() as tasks:
            async for record in member:
                await self._slots.acquire()
                tasks.create_task(self._handle(record))

    async def _handle(self, record: holdfast.Record) -> None:
        await asyncio.sleep(WORK_S)
        record.ack()
        self._slots.release()
        if dict(record.headers)["tenant"] == BIG.encode():
            self.others += 1
            return
        self._waits.append(time.perf_counter() - self._since)
        if len(self._waits) == EACH * len(SMALL):
            self._all.set()

    async def tell(self, name: str) -> None:
        """Print a line once the small tenants have had theirs, and begin anew."""
        await self._all.wait()
        found = sorted(self._waits)
        first, middle, last = found[0], found[len(found) // 2], found[-1]
        print(
            f"{name:<26} first {first:7.2f} s, median {middle:7.2f} s, last {last:7.2f} s; "
            f"{self.others:,} records of the large tenant meanwhile",
            flush=True,
        )
        self._all.clear()
        self._waits.clear()
        self.others, self._since = 0, time.perf_counter()


async def measure(cluster: LocalCluster, backlog: int) -> None:
    """Print a line for each case."""
    async with holdfast.connect(cluster.endpoints) as bus:
        print(f"publishing {backlog:,} records", file=sys.stderr)
        await bus.create_topic(TOPIC, partitions=3)
        for tenant, count in ((BIG, backlog), *((tenant, EACH) for tenant in SMALL)):
            await publish(bus, tenant, count)
        for group, fair_by in (("fair", "tenant"), ("plain", None)):
            definition = GroupDefinition(topics=[TOPIC], ordering="none", fair_by=fair_by)
            work = Work()
            async with bus.join(
                group, definition, max_in_flight=2 * IN_FLIGHT, concurrency=IN_FLIGHT
            ) as member:
                working = asyncio.create_task(work.run(member))
                await work.tell("with fair_by" if fair_by else "without")
                if fair_by:
                    await asyncio.gather(*(publish(bus, tenant, EACH) for tenant in SMALL))
                    await work.tell("with fair_by, come later")
                working.cancel()
                await asyncio.wait([working])


OPTIONS = (BROKERS, Option("--backlog", 1_000_000, quick=200, help="records of the large tenant"))


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    with local_cluster(options.brokers) as cluster:
        uvloop.run(measure(cluster, options.backlog))


if __name__ == "__main__":
    main()
