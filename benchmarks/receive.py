"""Measures callers of Receive, beside a pull consumer of NATS JetStream with fsync.

Each system runs three servers, and has a backlog of records of 100 B. A row CALLERSxRECORDS runs so many
loops in one process, and each loop asks for so many records at a time. As in the recipes, each Receive
carries the acks of the previous response. NATS has no such call, so its loop awaits `ack_sync` after each
`fetch`. Holdfast orders by key, except in the rows of 100 records; NATS keeps no order. In those rows, NATS's
Python client limits its speed, so also compare the servers' processor time. Each client is connected to its
system's leader.

Each figure is the median of the rounds, in which the systems take turns on new clusters. The run fails if a
record comes twice, if an ack is refused, or if the system's backlog disagrees with the confirmed acks.
`--against` runs a release's brokers with this checkout's client.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import NamedTuple, Protocol

import uvloop

import holdfast
from benchmarks.compare.runner import rotated
from benchmarks.compare.table import number
from benchmarks.harness import calibration
from benchmarks.options import Option, parse_options, refuse
from benchmarks.peers.catalog import make_client
from benchmarks.peers.system import Client, Cluster
from benchmarks.rivals import AGAINST, ALONE, PEER, TITLES, choose_systems, running
from benchmarks.usage import processor_seconds
from holdfast.chaos.keeper import INTERRUPTED, unwinding

_PATIENCE_SECONDS = 60
#: Each caller makes this many calls before the measured time, in which it joins the group.
_WARM_UP_CALLS = 3


class Row(NamedTuple):
    """Describes the callers of one row, and the number of records that wait for them."""

    callers: int
    records: int
    backlog: int

    @property
    def is_ordered(self) -> bool:
        return self.records < 100


ROWS = {
    f"{row.callers}x{row.records}": row
    for row in (
        Row(1, 1, 3_000),
        Row(1, 16, 20_000),
        Row(8, 1, 5_000),
        Row(8, 10, 30_000),
        Row(1, 100, 60_000),
        Row(8, 100, 90_000),
    )
}


class Figures(NamedTuple):
    """Holds the result of one row. NATS does not report its log entries, so they are 0."""

    records_per_second: float
    server_micros_per_record: float
    entries_per_call: float


class Side(Protocol):
    """Hides how a system is filled and consumed. Each topic has one group of the same name."""

    async def fill(self, topic: str, values: Sequence[bytes], *, is_ordered: bool) -> None:
        """Create a topic with a backlog, and its group."""

    def calls(self, topic: str, records: int) -> AsyncGenerator[list[bytes]]:
        """Yield the values of each call. All of them are acknowledged once the generator is closed."""

    async def entries(self) -> int:
        """Count the entries of the replicated log."""

    async def backlog(self, topic: str) -> int:
        """Count the records that the group has not acknowledged."""


class HoldfastSide:
    """Calls Receive through the Python client."""

    def __init__(self, bus: holdfast.Client) -> None:
        self._bus = bus

    async def fill(self, topic: str, values: Sequence[bytes], *, is_ordered: bool) -> None:
        await self._bus.create_topic(topic, partitions=8)
        await self._bus.publish_many(topic, values, range(len(values)))
        definition = holdfast.GroupDefinition(topics=[topic], ordering="key" if is_ordered else "none")
        await self._bus.put_group(topic, definition)

    async def calls(self, topic: str, records: int) -> AsyncGenerator[list[bytes]]:
        tokens: list[str] = []
        try:
            while True:
                found = await self._bus.receive(topic, records, wait=20, acks=tokens)
                if found.refused:
                    raise RuntimeError(f"acks were refused: {found.refused}")
                tokens = [each.token for each in found]
                yield [each.record.value for each in found]
        finally:
            await self._bus.settle(tokens)

    async def entries(self) -> int:
        return (await self._bus.status()).commit_index

    async def backlog(self, topic: str) -> int:
        return sum(each.records for each in await self._bus.lag(topic, linearizable=True))


@asynccontextmanager
async def _side(system: str, cluster: Cluster) -> AsyncIterator[Side]:
    if system != PEER:
        # The client finds the leader by itself, but its first calls would go through a follower.
        addresses = rotated(cluster.addresses(), await cluster.leader_of(""))
        async with holdfast.connect(addresses) as bus:
            yield HoldfastSide(bus)
        return
    from benchmarks.peers.nats_pulls import NatsSide  # noqa: PLC0415  (the client of NATS is optional)

    client: Client = make_client(PEER, cluster.addresses())
    await client.connect()
    side = NatsSide(client, cluster.addresses())
    try:
        yield side
    finally:
        await side.close()
        await client.close()


async def measure(side: Side, pids: Sequence[int], topic: str, row: Row, seconds: float) -> Figures:
    """Run the callers of one row for so many seconds, or until the backlog is nearly used up.

    Raises:
        RuntimeError: the result is wrong.
    """
    await side.fill(topic, [b"%0100d" % each for each in range(row.backlog)], is_ordered=row.is_ordered)
    values: list[bytes] = []
    calls, end = 0, float("inf")
    is_warm, is_over = asyncio.Event(), asyncio.Event()

    async def call_until_over() -> None:
        nonlocal calls
        async with aclosing(side.calls(topic, row.records)) as responses:
            async for response in responses:
                calls += 1
                values.extend(response)
                if calls >= _WARM_UP_CALLS * row.callers:
                    is_warm.set()
                if time.monotonic() >= end or len(values) + row.callers * row.records >= row.backlog:
                    is_over.set()
                if is_over.is_set():
                    return

    async def counters() -> tuple[float, ...]:
        entries = await side.entries()
        return time.monotonic(), sum(map(processor_seconds, pids)), len(values), calls, entries

    async with asyncio.timeout(_PATIENCE_SECONDS + seconds), asyncio.TaskGroup() as callers:
        for _ in range(row.callers):
            callers.create_task(call_until_over())
        await is_warm.wait()
        before, end = await counters(), time.monotonic() + seconds
        await is_over.wait()
        after = await counters()
    if len(set(values)) != len(values):
        raise RuntimeError(f"{len(values) - len(set(values))} records came twice")
    if (left := await side.backlog(topic)) != row.backlog - len(values):
        raise RuntimeError(f"{left} records wait, although {len(values)} of {row.backlog} were acknowledged")
    took, busy, records, made, entries = (new - old for old, new in zip(before, after, strict=True))
    return Figures(records / took, busy / records * 1e6, entries / made)


async def _run_system(system: str, release: Path | None, options: argparse.Namespace) -> dict[str, Figures]:
    figures = {}
    async with running(system, release) as cluster, _side(system, cluster) as side:
        pids = [pid for node in cluster.pids() for pid in node]
        for name in options.only:
            figures[name] = await measure(side, pids, f"row-{name}", ROWS[name], options.seconds)
            print(f"{system}, {name}: {number(figures[name].records_per_second)}", file=sys.stderr)
    return figures


async def _run(
    systems: Sequence[str], release: Path | None, options: argparse.Namespace
) -> dict[tuple[str, str], Figures]:
    rounds = defaultdict(list)
    for turn in range(options.rounds):
        for system in rotated(systems, turn):
            for name, figures in (await _run_system(system, release, options)).items():
                rounds[name, system].append(figures)
    return {key: Figures(*map(statistics.median, zip(*each, strict=True))) for key, each in rounds.items()}


def table(medians: Mapping[tuple[str, str], Figures], names: Sequence[str]) -> list[str]:
    """Return the lines of a Markdown table, with a line for each row and system."""
    lines = [
        "| callers x records | system | records/s | ÷ NATS | servers' µs a record | log entries a call |",
        "|---|---|---:|---:|---:|---:|",
    ]
    for name in names:
        peer = medians.get((name, PEER))
        for system, title in TITLES.items():
            if (own := medians.get((name, system))) is not None:
                speed, micros, entries = own
                ratio = "-" if peer is None else number(speed / peer.records_per_second)
                cells = (
                    name,
                    title,
                    number(speed),
                    ratio,
                    number(micros),
                    f"{entries:.2f}" if entries else "-",
                )
                lines.append(f"| {' | '.join(cells)} |")
    return lines


OPTIONS = (
    Option("--only", list(ROWS), nargs="+", choices=ROWS, metavar="ROW", help=f"of {', '.join(ROWS)}"),
    ALONE,
    AGAINST,
    Option("--rounds", 3, quick=1, help="repetitions"),
    Option("--seconds", 1.5, quick=0.1, help="the measured time of each row"),
)


def main(arguments: Sequence[str]) -> int:
    """Parse the arguments, measure all systems, and print the table."""
    options = parse_options(__doc__, OPTIONS, arguments)
    if options.rounds < 1 or options.seconds <= 0:
        refuse("--rounds and --seconds must be positive")
    systems, release = choose_systems(options)
    try:
        with unwinding():
            medians = uvloop.run(_run(systems, release, options))
    except KeyboardInterrupt:
        return INTERRUPTED
    print(calibration(), "", *table(medians, options.only), sep="\n")
    return 0
