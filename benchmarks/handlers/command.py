"""Measure handlers on Holdfast, and on FastStream with NATS JetStream and fsync.

Each system runs three servers and one worker. The handler receives JSON of about 100 B as a dataclass, and
does no work. An exactly-once handler also publishes one result for each record.

A speed counts from the first to the last call for a backlog with up to 10,000 keys. The latency counts from
the start of a publish to the call, at 100 records a second. Each figure is the median of the rounds, in which
the systems take turns on new clusters. The run fails if a record is missing, if a promised order is broken,
or if an exactly-once result is missing or stored twice.

A request counts until its reply, which is the same record. On NATS, the two go through a stream each.

A second table adds a cloud's delays to both systems: 2 ms for each fsync, and 1 ms for each round trip. These
delays need root, strace and ip. They also take some processor time for each fsync and each packet.
"""

from __future__ import annotations

import asyncio
import os
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Mapping, Sequence
from importlib import import_module, metadata
from pathlib import Path

from benchmarks import disk
from benchmarks.compare.runner import rotated
from benchmarks.compare.table import OURS, number
from benchmarks.handlers import delays
from benchmarks.handlers.callers import measure_callers
from benchmarks.handlers.measuring import measure
from benchmarks.handlers.rows import ROWS
from benchmarks.options import Option, parse_options, refuse
from benchmarks.peers.catalog import cluster_class
from benchmarks.python_build import python_build
from holdfast.chaos.keeper import INTERRUPTED, unwinding

PEER = "nats-fsync"
#: The modules are imported on demand, because FastStream is optional.
_APPLICATIONS = {OURS: "benchmarks.handlers.on_holdfast", PEER: "benchmarks.handlers.on_faststream"}
OPTIONS = (
    Option("--only", list(ROWS), nargs="+", choices=ROWS, metavar="ROW", help=f"of {', '.join(ROWS)}"),
    Option("--delays", "both", quick="none", choices=("none", "cloud", "both"), help="(both; quick: none)"),
    Option("--alone", action="store_true", help="measure only Holdfast"),
    Option("--rounds", 3, quick=1, help="repetitions"),
    Option("--scale", 1.0, quick=0.01, help="multiplies the number of records"),
)

#: The figure of each round, by system and row.
Figures = Mapping[tuple[str, str], Sequence[float]]


def _measured_row(system: str, name: str) -> str:
    return name if system == OURS else ROWS[name].peer_row or name


async def _run(systems: Sequence[str], names: Sequence[str], rounds: int, scale: float) -> Figures:
    figures = defaultdict(list)
    for turn in range(rounds):
        for system in rotated(systems, turn):
            for name, figure in (await _run_system(system, names, scale)).items():
                figures[system, name].append(figure)
    return figures


async def _run_system(system: str, names: Sequence[str], scale: float) -> dict[str, float]:
    figures, connect = {}, import_module(_APPLICATIONS[system]).application
    with tempfile.TemporaryDirectory(prefix="holdfast-bench-") as directory:
        cluster = cluster_class(system)(Path(directory))
        try:
            await cluster.start()
            for name in dict.fromkeys(_measured_row(system, name) for name in names):
                if ROWS[name].callers and system != OURS:
                    continue
                print(f"{system}, {name}: ", end="", file=sys.stderr, flush=True)
                if ROWS[name].callers:
                    figures[name] = await measure_callers(cluster.addresses(), name, scale)
                else:
                    async with connect(cluster, name, ROWS[name]) as application:
                        figures[name] = await measure(application, ROWS[name], scale)
                print(number(figures[name]), file=sys.stderr)
        finally:
            await cluster.stop()
    return figures


def table(figures: Figures, names: Sequence[str]) -> list[str]:
    """Return the lines of a Markdown table with the medians and their ratios."""
    lines = ["| handler | unit | Holdfast | FastStream | Holdfast ÷ FastStream |", "|---|---|---:|---:|---:|"]
    for name in names:
        row, ours, beside = ROWS[name], statistics.median(figures[OURS, name]), "- | -"
        if rounds := figures.get((PEER, _measured_row(PEER, name))):
            theirs = statistics.median(rounds)
            beside = f"{number(theirs)} | {number(ours / theirs)}"
        lines.append(f"| {row.title} | {'ms ↓' if row.live else 'records/s ↑'} | {number(ours)} | {beside} |")
    return lines


def _require_peer() -> None:
    try:
        import_module(_APPLICATIONS[PEER])
    except ImportError as error:
        refuse(f"{error}; run .venv/bin/pip install -e '.[bench]', or pass --alone")
    if missing := cluster_class(PEER).missing():
        refuse(f"pass --alone, or install {missing}")
    print(f"faststream {metadata.version('faststream')}, {cluster_class(PEER).version()}", file=sys.stderr)


def _conditions() -> str:
    fsync_ms = disk.append(tempfile.gettempdir(), 4096, 0.2)["micros"] / 1e3
    return (
        f"With Python {python_build()}, {len(os.sched_getaffinity(0))} cores, "
        f"{number(fsync_ms)} ms for an fsync, and {number(delays.round_trip_ms())} ms for a round trip:"
    )


def main(arguments: Sequence[str]) -> int:
    """Print the table without delays, and then start again with the delays."""
    options = parse_options(__doc__, OPTIONS, arguments)
    if options.rounds < 1 or options.scale <= 0:
        refuse("--rounds and --scale must be positive")
    if options.delays != "none" and (missing := delays.missing()):
        refuse(f"a cloud's delays need {' and '.join(missing)}; pass --delays none to run without delays")
    if not options.alone:
        _require_peer()
    if options.delays != "cloud":
        systems = [OURS] if options.alone else [OURS, PEER]
        try:
            with unwinding():
                figures = asyncio.run(_run(systems, options.only, options.rounds, options.scale))
        except KeyboardInterrupt:
            return INTERRUPTED
        print(_conditions(), "", *table(figures, options.only), "", sep="\n", flush=True)
    if options.delays != "none":
        again = [sys.executable, "-m", "benchmarks", "handlers", *arguments, "--delays=none"]
        os.execv(sys.executable, [sys.executable, "-m", delays.__name__, *again])
    return 0
