"""Measure the console's pages with many groups and a large record, and what an open console costs brokers.

Three broker processes and a console run on loopback. The cost of an open page is that of one load, measured
over many, per refresh interval. It leaves out the brokers' scans, which also run without a console.
"""

from __future__ import annotations

import asyncio
import json
import statistics
import time
from collections.abc import Sequence

import httpx

import holdfast
from benchmarks.harness import local_cluster, pids_of
from benchmarks.idle_groups import make_groups
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import processor_seconds
from holdfast.chaos.console import running_console
from holdfast.chaos.processes import LocalCluster

PAGES = (
    "/",
    "/groups",
    "/groups?q=g099",
    "/groups/g00000",
    "/routing",
    "/dead-letters",
    "/topics/large",
    "/topics/large/0/0",
)
REFRESHING = ("/", "/groups", "/groups/g00000", "/routing")
#: As in static/live.js.
REFRESH_SECONDS = 5.0


async def load(http: httpx.AsyncClient, address: str) -> float:
    """Return the seconds in which a page's HTML arrives."""
    began = time.perf_counter()
    (await http.get(address)).raise_for_status()
    return time.perf_counter() - began


async def refresh_cost(cluster: LocalCluster, http: httpx.AsyncClient, address: str, loads: int) -> float:
    """Return the processor seconds of all brokers for one load of a page, less their time without loads."""
    pids = pids_of(cluster)
    before = sum(map(processor_seconds, pids))
    seconds = sum([await load(http, address) for _ in range(loads)])
    after = sum(map(processor_seconds, pids))
    await asyncio.sleep(seconds)
    return (after - before - (sum(map(processor_seconds, pids)) - after)) / loads


async def measure(cluster: LocalCluster, url: str, groups: int, loads: int) -> None:
    """Fill the cluster, and print the figures."""
    async with (
        holdfast.connect(cluster.endpoints, context="", timeout=60) as bus,
        httpx.AsyncClient(base_url=url, timeout=60, trust_env=False) as http,
    ):
        await bus.create_topic("orders", partitions=1)
        await bus.create_topic("large", partitions=1)
        value = json.dumps(list(range(139_000))).encode()
        for _ in range(10):
            await bus.publish("large", value)
        await make_groups(bus, groups)
        await bus.publish("orders", b"x")
        # Until the brokers have counted all groups, the pages would be those of a smaller cluster.
        while (await bus.summary(limit=1)).group_count < groups:
            await asyncio.sleep(1)
        print(f"{groups:,} groups, and records of {len(value):,} bytes")
        for address in PAGES:
            times = [await load(http, address) for _ in range(5)]
            print(f"{address:<22} median {statistics.median(times):.3f} s, slowest {max(times):.3f} s")
        for address in REFRESHING:
            cost = await refresh_cost(cluster, http, address, loads)
            print(
                f"{address:<22} costs the brokers {cost * 1000:.1f} ms, "
                f"or {cost / REFRESH_SECONDS:.2%} of a core while it is open"
            )


OPTIONS = (
    BROKERS,
    Option("--groups", 10_000, quick=5),
    Option("--loads", 100, quick=1, help="for each measurement of processor time"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    with local_cluster(options.brokers) as cluster, running_console(cluster.endpoints) as console:
        asyncio.run(measure(cluster, console.url, options.groups, options.loads))


if __name__ == "__main__":
    main()
