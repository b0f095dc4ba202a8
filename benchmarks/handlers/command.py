"""Measure handlers on Holdfast, and on NATS JetStream with fsync.

Each system runs three servers, and each row has one worker process. The handler receives JSON of about 100 B
as a dataclass, and does no work. An exactly-once handler also publishes one result for each record. On NATS,
these rows run with FastStream.

In the rows `busy` and `busy-threads`, the worker has 40 members, each with a client of its own. A member
handles one record at a time, and its call waits for 5 ms. The values are JSON of 1 KB with optional fields,
and have 5,000 keys. Holdfast keeps each key's order, limits the attempts, and has a dead-letter topic. NATS
only limits the attempts, and runs with nats-py alone.

A speed counts from the first to the last call for a backlog with up to 10,000 keys, and so do the processor
times. The latency counts from the start of a publish to the call, at 100 records a second. Each round starts
new clusters, which take turns in each row. A figure is the median of the rounds, with their range, and a
ratio is the median of the rounds' ratios. The run fails if a record is missing, if a promised order is
broken, or if an exactly-once result is missing or stored twice.

A request counts until its reply, which is the same record. On NATS, the two go through a stream each.

A second run adds a cloud's delays to both systems: 2 ms for each fsync, and 1 ms for each round trip. These
delays need root, strace and ip. They also take some processor time for each fsync and each packet.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack
from importlib import metadata
from pathlib import Path

from benchmarks import disk
from benchmarks.compare.runner import rotated
from benchmarks.compare.table import OURS, number
from benchmarks.handlers import delays, tables
from benchmarks.handlers.callers import measure_callers
from benchmarks.handlers.measuring import Result
from benchmarks.handlers.rows import ROWS
from benchmarks.handlers.worker import measure_apart
from benchmarks.options import Option, parse_options, refuse
from benchmarks.peers.catalog import cluster_class
from benchmarks.peers.system import Cluster
from benchmarks.python_build import python_build
from benchmarks.rivals import AGAINST, ALONE, PEER, RELEASE, choose_systems, running
from holdfast.chaos.keeper import INTERRUPTED, unwinding

OPTIONS = (
    Option("--only", list(ROWS), nargs="+", choices=ROWS, metavar="ROW", help=f"of {', '.join(ROWS)}"),
    Option("--delays", "both", quick="none", choices=("none", "cloud", "both"), help="(both; quick: none)"),
    ALONE,
    AGAINST,
    Option("--rounds", 3, quick=1, help="repetitions"),
    Option("--scale", 1.0, quick=0.01, help="multiplies the number of records"),
)


async def _run(systems: Sequence[str], release: Path | None, options: argparse.Namespace) -> tables.Results:
    results: defaultdict[tuple[str, str], list[Result]] = defaultdict(list)
    for turn in range(options.rounds):
        async with AsyncExitStack() as stack:
            clusters = {each: await stack.enter_async_context(running(each, release)) for each in systems}
            for asked in options.only:
                for system in rotated(systems, turn):
                    name = tables.measured_row(system, asked)
                    if _can_run(system, name) and len(results[system, name]) == turn:
                        print(f"{system}, {name}: ", end="", file=sys.stderr, flush=True)
                        result = await _measure(system, clusters[system], name, options.scale)
                        print(number(result.figure), file=sys.stderr)
                        results[system, name].append(result)
    return results


def _can_run(system: str, name: str) -> bool:
    if system == RELEASE and ROWS[name].replies:
        return False  # Release 1.4 has no requests.
    return system == OURS or not ROWS[name].callers


async def _measure(system: str, cluster: Cluster, name: str, scale: float) -> Result:
    if ROWS[name].callers:
        return Result(await measure_callers(cluster.addresses(), name, scale))
    module = "on_holdfast" if system != PEER else "on_nats" if ROWS[name].busy else "on_faststream"
    return await measure_apart(cluster, f"benchmarks.handlers.{module}", name, scale)


def _report_peer() -> None:
    try:
        faststream = metadata.version("faststream")
    except metadata.PackageNotFoundError:
        refuse("FastStream is missing; run .venv/bin/pip install -e '.[bench]', or pass --alone")
    print(f"faststream {faststream}, {cluster_class(PEER).version()}", file=sys.stderr)


def _conditions() -> str:
    fsync_ms = disk.append(tempfile.gettempdir(), 4096, 0.2)["micros"] / 1e3
    return (
        f"With Python {python_build()}, {len(os.sched_getaffinity(0))} cores, "
        f"{number(fsync_ms)} ms for an fsync, and {number(delays.round_trip_ms())} ms for a round trip:"
    )


def main(arguments: Sequence[str]) -> int:
    """Print the tables without delays, and then start again with the delays."""
    options = parse_options(__doc__, OPTIONS, arguments)
    if options.rounds < 1 or options.scale <= 0:
        refuse("--rounds and --scale must be positive")
    if options.delays != "none" and (missing := delays.missing()):
        refuse(f"a cloud's delays need {' and '.join(missing)}; pass --delays none to run without delays")
    systems, release = choose_systems(options)
    if not options.alone:
        _report_peer()
    if options.delays != "cloud":
        try:
            with unwinding():
                results = asyncio.run(_run(systems, release, options))
        except KeyboardInterrupt:
            return INTERRUPTED
        print(_conditions(), end="\n\n")
        for table in (tables.speeds, tables.costs):
            print(*table(results, systems, options.only), "", sep="\n", flush=True)
    if options.delays != "none":
        again = [sys.executable, "-m", "benchmarks", "handlers", *arguments, "--delays=none"]
        os.execv(sys.executable, [sys.executable, "-m", delays.__name__, *again])
    return 0
