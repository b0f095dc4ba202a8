"""Measures memory and lateness while many delayed records wait: ``python -m benchmarks timers``.

Three brokers first store ``--waiting`` records that are due much later. Then ``--rate`` further records come
due each second, and a reader notes how long after its due time each one arrives. With ``--nats``, three NATS
servers then get the same records as message schedules.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from datetime import UTC, datetime, timedelta
from operator import sub
from typing import Protocol

import uvloop

import holdfast
from benchmarks.harness import local_cluster, pids_of
from benchmarks.options import BROKERS, Option, parse_options, refuse
from benchmarks.usage import memory
from holdfast.chaos.processes import LocalCluster

_TOPIC = "timers"
_VALUE = bytes(100)
_PER_CALL = 500
_CALLS_IN_FLIGHT = 4


class Timers(Protocol):
    """Delays records in one system."""

    async def delay(self, value: bytes, times: Sequence[datetime]) -> None:
        """Store one record for each due time."""

    def arrivals(self) -> AsyncIterator[float]:
        """Yield the due time of each record as it arrives, in seconds since the Unix epoch."""


class HoldfastTimers:
    """Implements ``Timers`` with delayed records."""

    def __init__(self, bus: holdfast.Client) -> None:
        self._bus = bus

    async def delay(self, value: bytes, times: Sequence[datetime]) -> None:
        async with self._bus.transaction() as transaction:
            for at in times:
                transaction.publish_later(_TOPIC, value, at=at)

    async def arrivals(self) -> AsyncIterator[float]:
        async for record in self._bus.replay(_TOPIC, follow=True):
            yield record.timestamp_us / 1e6


async def delay(timers: Timers, first: datetime, records: int, rate: int) -> float:
    """Delay records that come due at a steady rate, and return how many were stored each second."""
    began = time.monotonic()
    starts = iter(range(0, records, _PER_CALL))

    async def work() -> None:
        for start in starts:
            numbers = range(start, min(start + _PER_CALL, records))
            await timers.delay(_VALUE, [first + timedelta(seconds=number / rate) for number in numbers])

    await asyncio.gather(*(work() for _ in range(_CALLS_IN_FLIGHT)))
    return records / (time.monotonic() - began)


async def lateness(timers: Timers, records: int) -> Sequence[float]:
    """Read records as they arrive, and return how late each was in milliseconds, in ascending order."""
    found = []
    async for due in timers.arrivals():
        found.append((time.time() - due) * 1_000)
        if len(found) == records:
            break
    return sorted(found)


async def measure(name: str, timers: Timers, pids: Sequence[int], options: argparse.Namespace) -> float:
    """Run both phases, print their results, and return the 99th percentile of the lateness."""
    waiting, rate, due = options.waiting, options.rate, options.rate * options.seconds
    before = memory(pids)
    # Both kinds of records together stay within the cluster's limit.
    half = (waiting - due) // 2
    await delay(timers, datetime.now(UTC) + timedelta(days=1), waiting - due - half, rate)
    midway = memory(pids)
    speed = await delay(timers, datetime.now(UTC) + timedelta(days=2), half, rate)
    lead_s = 2 + 2 * due / speed
    first = datetime.now(UTC) + timedelta(seconds=lead_s)
    await delay(timers, first, due, rate)
    if datetime.now(UTC) > first and not options.quick:
        raise SystemExit("storing the records took until they were due; repeat on a quiet machine")
    after = memory(pids)
    print(
        f"{name}, {waiting:,} waiting: stored {speed:,.0f} a second; memory grew by "
        f"{max(map(sub, after, before)) / 1e6:.1f} MB, "
        f"and by {max(map(sub, after, midway)) / 1e6:.1f} MB with the second half"
    )
    late = await asyncio.wait_for(lateness(timers, due), lead_s + 60 + 10 * options.seconds)
    print(
        f"{name}, {rate:,} due a second: late by at least {late[0]:.1f} ms, median {late[due // 2]:.1f} ms, "
        f"99th percentile {late[due * 99 // 100]:.1f} ms, at most {late[-1]:.1f} ms"
    )
    return late[due * 99 // 100]


async def measure_holdfast(cluster: LocalCluster, options: argparse.Namespace) -> float:
    """Measure delayed records on three brokers."""
    async with holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic(_TOPIC, partitions=3)
        pids = pids_of(cluster)
        return await measure("Holdfast", HoldfastTimers(bus), pids, options)


async def measure_nats(options: argparse.Namespace) -> float:
    """Measure message schedules on three NATS servers."""
    # Only this comparison needs NATS's clients.
    from benchmarks.peers.nats import FsyncCluster  # noqa: PLC0415
    from benchmarks.peers.nats_schedules import NatsTimers  # noqa: PLC0415

    async with FsyncCluster.temporary() as cluster, NatsTimers.open(cluster, _TOPIC) as timers:
        return await measure("NATS", timers, [pids[0] for pids in cluster.pids()], options)


OPTIONS = (
    BROKERS,
    Option("--waiting", 1_000_000, quick=500),
    Option("--rate", 5_000, quick=50),
    Option("--seconds", 10, quick=1),
    Option("--nats", action="store_true", help="also measure NATS's message schedules"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    """Parse the arguments, and measure on temporary clusters."""
    options = parse_options(__doc__, OPTIONS, arguments)
    if not 0 < options.rate * options.seconds < options.waiting - 1:
        refuse("--waiting must be more than --rate times --seconds")
    with local_cluster(options.brokers) as cluster:
        ours = uvloop.run(measure_holdfast(cluster, options))
    if options.nats:
        theirs = uvloop.run(measure_nats(options))
        print(f"99th percentile of the lateness, Holdfast divided by NATS: {ours / theirs:.2f}")


if __name__ == "__main__":
    main()
