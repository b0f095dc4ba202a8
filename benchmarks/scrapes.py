"""Measures the processor time that a scrape of the leader takes with many groups and topics.

Three local brokers with 10,000 groups and 1,000 topics, all with records, are scraped every 15 seconds. The
leader's use of the processor from the call to the answer counts, less what it uses in as much time otherwise.
"""

from __future__ import annotations

import asyncio
import re
import sys
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from statistics import mean

import uvloop

import holdfast
from benchmarks.idle_groups import AT_ONCE, make_groups
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import processor_seconds
from holdfast.chaos.ports import free_ports
from holdfast.chaos.processes import LocalCluster


async def fill(endpoints: list[str], groups: int, topics: int) -> None:
    """Make topics with records, and groups that are behind."""
    async with holdfast.connect(endpoints) as bus:
        await bus.create_topic("orders", partitions=4)
        room = asyncio.Semaphore(AT_ONCE)

        async def make(name: str) -> None:
            async with room:
                await bus.create_topic(name)
                await bus.publish(name, b"1")

        await asyncio.gather(*(make(f"t{number:05}") for number in range(topics - 1)))
        await make_groups(bus, groups)
        await bus.publish_many("orders", [b"1"] * 1_000)


def measure(pid: int, page: str, scrapes: int, interval: float) -> list[float]:
    """Give the milliseconds that each scrape took; the first one fills caches and does not count."""
    found = []
    used, at = processor_seconds(pid), time.monotonic()
    for number in range(scrapes + 1):
        time.sleep(interval)
        before, began = processor_seconds(pid), time.monotonic()
        idle = (before - used) / (began - at)
        with urllib.request.urlopen(f"http://{page}/metrics", timeout=60) as answer:
            text = answer.read().decode()
        used, at = processor_seconds(pid), time.monotonic()
        cost = (used - before - idle * (at - began)) * 1e3
        print(f"scrape {number}: {cost:.1f} ms, {(at - began) * 1e3:.0f} ms to wait", file=sys.stderr)
        found.append(cost)
    series = sum(not line.startswith("#") for line in text.splitlines())
    left_out = re.findall(r"^holdfast_\w*left_out\S* \S+", text, re.MULTILINE)
    print(f"{series:,} series, {len(text) / 1e6:.1f} MB; {', '.join(left_out)}")
    return found[1:]


OPTIONS = (
    BROKERS,
    Option("--groups", 10_000, quick=5),
    Option("--topics", 1_000, quick=5),
    Option("--scrapes", 12, quick=1),
    Option("--interval", 15.0, quick=0.1, help="seconds between scrapes"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    with tempfile.TemporaryDirectory() as directory:
        cluster = LocalCluster(
            Path(directory), options.brokers, settings={"HOLDFAST_TELEMETRY_ENABLED": "true"}
        )
        pages = {}
        for broker, port in zip(cluster.brokers.values(), free_ports(options.brokers), strict=True):
            pages[broker.node_id] = broker.env["HOLDFAST_TELEMETRY_PROMETHEUS"] = f"127.0.0.1:{port}"
        with cluster:
            uvloop.run(fill(cluster.endpoints, options.groups, options.topics))
            leader = cluster.wait_leader()
            costs = measure(cluster.brokers[leader].pid, pages[leader], options.scrapes, options.interval)
            if cluster.wait_leader() != leader:
                raise SystemExit("the leader changed; retry on a quieter machine")
    cost = mean(costs)
    print(
        f"{options.groups:,} groups, {options.topics:,} topics: a scrape takes {cost:.1f} ms of a processor, "
        f"{min(costs):.1f} to {max(costs):.1f}"
    )


if __name__ == "__main__":
    main()
