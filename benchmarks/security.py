"""``python -m benchmarks security``: the same work with and without encryption, side by side.

Three clusters run at once, and work in turn, in another order each round: without certificates; with
certificates for the links between brokers, and clients in plain text; with certificates for all, where each
call is checked for a grant. The client and the brokers share this machine. A ratio is the median of
the rounds' ratios.
"""

from __future__ import annotations

import asyncio
import os
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import uvloop

import holdfast
from benchmarks.harness import Stopwatch, calibration, pids_of
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import usage
from holdfast.chaos.processes import LocalCluster
from holdfast.rpc.access.policy import Policy
from holdfast.rpc.node.caller import CALLER, Caller, Port
from holdfast.rpc.settings import Auth
from holdfast.storage import access
from holdfast.storage.memory_store import MemoryStore
from holdfast.v1 import access_pb2

RECORD_BYTES = 1024
KINDS = ("plain", "links", "secure")


@dataclass
class Side:
    """One of the clusters, and what was measured."""

    cluster: LocalCluster
    bus: holdfast.Client
    rates: list[float] = field(default_factory=list)
    #: Microseconds of a record, of the client and of the brokers.
    client_cpu: list[float] = field(default_factory=list)
    broker_cpu: list[float] = field(default_factory=list)
    #: Milliseconds of a publish that waits for the one before.
    delays: list[float] = field(default_factory=list)
    delay_cpu: list[float] = field(default_factory=list)

    def cpu(self) -> tuple[float, float]:
        """Processor seconds so far: of this process, and of the brokers."""
        brokers = usage(pids_of(self.cluster))
        return time.process_time(), brokers.cpu_seconds


def start(kind: str, folder: Path, brokers: int) -> LocalCluster:
    """Make a cluster; its brokers run once it is entered."""
    cluster = LocalCluster(folder / kind, brokers, secure=kind == "secure")
    if kind == "links":
        for node_id, broker in cluster.brokers.items():
            broker.env |= cluster.security.settings(node_id, only=False)
    return cluster


async def publish(side: Side, values: list[bytes]) -> None:
    """Publish as fast as it goes."""
    client, brokers = side.cpu()
    watch = Stopwatch()
    parts = [values[i : i + 5_000] for i in range(0, len(values), 5_000)]
    await asyncio.gather(*[side.bus.publish_many("fast", part) for part in parts])
    side.rates.append(len(values) / watch.seconds)
    client_after, brokers_after = side.cpu()
    side.client_cpu.append((client_after - client) / len(values) * 1e6)
    side.broker_cpu.append((brokers_after - brokers) / len(values) * 1e6)


async def publish_in_turn(side: Side, value: bytes, count: int) -> None:
    """Publish one record after the other."""
    client, brokers = side.cpu()
    delays = []
    for _ in range(count):
        watch = Stopwatch()
        await side.bus.publish("slow", value)
        delays.append(watch.seconds * 1e3)
    side.delays.append(statistics.median(delays))
    client_after, brokers_after = side.cpu()
    side.delay_cpu.append((client_after - client + brokers_after - brokers) / count * 1e6)


def check_micros(grants: int = 1_000, calls: int = 200_000) -> float:
    """Microseconds that a publish spends on the question whether the caller may, with so many grants."""
    store = MemoryStore()
    writer = store.writer()
    for n in range(grants):
        row = access.GrantRow(f"program-{n % 50}", access_pb2.ACTION_PUBLISH, f"orders.{n}.*")
        access.write_grant(writer, row)
    store.commit()
    bridge: Any = SimpleNamespace(progress=SimpleNamespace(access_index=1, visible_index=1))
    policy = Policy(store, bridge, Auth(required=True))
    caller = CALLER.set(Caller("program-7", "certificate", Port.CERTIFICATE))
    topics = [f"orders.{n}.eu" for n in range(7, grants, 50)]
    if not all(map(policy.may_publish, topics)) or policy.may_publish("orders.8.eu"):
        raise RuntimeError("the check gives a wrong answer")
    began = time.thread_time()
    for n in range(calls):
        policy.may_publish(topics[n % len(topics)])
    took = time.thread_time() - began
    CALLER.reset(caller)
    return took / calls * 1e6


async def measure(clusters: dict[str, LocalCluster], rounds: int, records: int, singles: int) -> None:
    source = random.Random(11)
    values = [source.randbytes(RECORD_BYTES) for _ in range(records)]
    async with AsyncExitStack() as opened:
        sides = {}
        for kind, cluster in clusters.items():
            credentials = cluster.security.credentials() if kind == "secure" else None
            bus = await opened.enter_async_context(
                holdfast.connect(cluster.endpoints, credentials=credentials)
            )
            await bus.create_topic("fast", partitions=3)
            await bus.create_topic("slow")
            sides[kind] = Side(cluster, bus)
        for number in range(rounds + 1):
            for kind in source.sample(list(sides), len(sides)):
                await publish(sides[kind], values)
                await publish_in_turn(sides[kind], values[0], singles)
            if not number:  # the first round warms up
                for side in sides.values():
                    for found in (
                        side.rates,
                        side.client_cpu,
                        side.broker_cpu,
                        side.delays,
                        side.delay_cpu,
                    ):
                        found.clear()
            print(f"round {number}/{rounds}", file=sys.stderr)
    report(sides)


def report(sides: dict[str, Side]) -> None:
    """Print a table, with each cluster's ratios to the first one."""
    middle = statistics.median
    print(f"{'':<8}{'records/s':>12}{'':>8}{'CPU µs, client':>16}{'brokers':>10}", end="")
    print(f"{'one publish, ms':>18}{'':>8}{'CPU µs':>10}")
    first = next(iter(sides.values()))
    for kind, side in sides.items():
        rate, delay = middle(side.rates), middle(side.delays)
        faster = middle([a / b for a, b in zip(side.rates, first.rates, strict=True)])
        slower = middle([a / b for a, b in zip(side.delays, first.delays, strict=True)])
        print(
            f"{kind:<8}{rate:>12,.0f}{faster:>8.2f}{middle(side.client_cpu):>16.2f}"
            f"{middle(side.broker_cpu):>10.2f}{delay:>18.2f}{slower:>8.2f}{middle(side.delay_cpu):>10.0f}"
        )


OPTIONS = (
    BROKERS,
    Option("--rounds", 7, quick=1),
    Option("--records", 40_000, quick=100, help="of 1 KiB, in each round"),
    Option("--singles", 300, quick=5, help="publishes one after the other, in each"),
    Option("--only", choices=KINDS, action="append", help="these clusters; for a profile"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    micros = check_micros()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as running:
        print(f"{calibration(Path(directory))}; {os.cpu_count()} cores")
        clusters = {kind: start(kind, Path(directory), options.brokers) for kind in options.only or KINDS}
        for cluster in clusters.values():
            running.enter_context(cluster)
        uvloop.run(measure(clusters, options.rounds, options.records, options.singles))
    print(f"a permission check takes {micros:.2f} µs")


if __name__ == "__main__":
    main()
