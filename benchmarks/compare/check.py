"""``make bench-check``: compare this checkout with the last release, in one run.

Each side has three local brokers and its own client library. The sides run the same workloads in turn, so
both meet the same machine, and a figure is the median of the rounds' ratios.

Exit status: 0; 1 when a figure is worse than the tolerance allows; 2 when a figure could not be measured;
130 when interrupted. With ``--quick``, no figure fails the check.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.compare.cell import Cell, measure
from benchmarks.compare.figures import broker_micros
from benchmarks.compare.runner import with_needed
from benchmarks.compare.workloads import WORKLOADS
from benchmarks.compare.workloads.context import Parameters
from benchmarks.options import Option, parse_options
from benchmarks.peers.holdfast import Cluster
from holdfast.chaos import released
from holdfast.chaos.keeper import INTERRUPTED, unwinding

#: A speed may fall to this share of the release's speed. A single round can fall below it by chance.
TOLERANCE = 0.8
_GIVEN = Parameters(seconds=2.0, most_bytes=100_000_000, times=1000)
_QUICK = Parameters(seconds=0.1, most_bytes=1_000_000, times=20)

#: The cells of one side in one round, by workload.
Cells = dict[str, Cell]


@dataclass(frozen=True, slots=True)
class Figure:
    """One compared figure, and how it is read from the cell of its workload."""

    workload: str
    unit: str
    read: Callable[[Cell], float]
    less_is_better: bool = False


def _named(name: str) -> Callable[[Cell], float]:
    return lambda cell: float(cell["figures"][name])


FIGURES = (
    Figure("sequential", "ms, p50", _named("p50"), less_is_better=True),
    Figure("sequential", "ms, p99", _named("p99"), less_is_better=True),
    Figure("sequential", "µs of the brokers", broker_micros, less_is_better=True),
    Figure("processes-16", "records/s", _named("rate")),
    Figure("publishers-16", "records/s", _named("rate")),
    Figure("latency-1000", "ms, p50", _named("p50"), less_is_better=True),
    Figure("pipelined-100", "records/s", _named("rate")),
    Figure("pipelined-1k", "MB/s", _named("megabytes")),
    Figure("replay-100", "records/s", _named("rate")),
    Figure("replay-1k", "records/s", _named("rate")),
    Figure("group", "records/s", _named("rate")),
    Figure("replay-singles", "records/s", _named("rate")),
    Figure("group-singles", "records/s", _named("rate")),
    Figure("live-groups", "µs of the brokers", broker_micros, less_is_better=True),
)


@dataclass(frozen=True, slots=True)
class Row:
    """The values of one figure on both sides, round by round."""

    figure: Figure
    ours: Sequence[float]
    theirs: Sequence[float]

    @property
    def ratios(self) -> list[float]:
        return [new / old for new, old in zip(self.ours, self.theirs, strict=True)]

    @property
    def worse(self) -> bool:
        ratio = statistics.median(self.ratios)
        return (1 / ratio if self.figure.less_is_better else ratio) < TOLERANCE

    def __str__(self) -> str:
        ratios, name = self.ratios, f"{self.figure.workload}, {self.figure.unit}"
        return (
            f"{name:<32}{statistics.median(self.ours):>14,.2f}{statistics.median(self.theirs):>14,.2f}"
            f"{statistics.median(ratios):>7.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            f"{'  WORSE' if self.worse else ''}"
        )


def rows(ours: Sequence[Mapping[str, Cell]], theirs: Sequence[Mapping[str, Cell]]) -> list[Row]:
    """Pair the rounds of both sides, for each figure whose workload has run."""
    return [
        Row(figure, *([figure.read(cells[figure.workload]) for cells in side] for side in (ours, theirs)))
        for figure in FIGURES
        if figure.workload in ours[0]
    ]


async def run_round(
    folder: Path, release: Path, names: Sequence[str], sizes: Parameters, *, ours_first: bool
) -> tuple[Cells, Cells]:
    """Run each workload on fresh brokers of this checkout and of the release.

    Raises:
        RuntimeError: brokers did not start, or a workload failed.
    """
    ours: Cells = {}
    theirs: Cells = {}
    sides = [(Cluster(folder / "ours"), ours), (Cluster(folder / "theirs", release), theirs)]
    async with AsyncExitStack() as stack:
        for cluster, _ in sides:
            stack.push_async_callback(cluster.stop)
            await cluster.start()
        for name in names:
            workload = WORKLOADS[name]
            for cluster, cells in sides if ours_first else reversed(sides):
                given = sizes
                if workload.needs is not None:
                    filled = cells[workload.needs]["figures"]["total"]
                    given = replace(given, topic=workload.needs, records=filled)
                cells[name] = cell = await measure(cluster, workload, given, folder / "worker.log")
                if "failed" in cell:
                    raise RuntimeError(f"{name} on {cluster.directory.name}: {cell['failed']}")
    return ours, theirs


async def run(release: Path, options: argparse.Namespace) -> list[Row]:
    """Run all rounds, and report the progress on standard error."""
    names, sizes = with_needed(options.only), _QUICK if options.quick else _GIVEN
    results = []
    for number in range(options.rounds):
        print(f"round {number + 1} of {options.rounds}", file=sys.stderr, flush=True)
        with tempfile.TemporaryDirectory(prefix="bench-check-", dir=options.directory) as folder:
            results.append(await run_round(Path(folder), release, names, sizes, ours_first=number % 2 == 0))
    return rows([ours for ours, _ in results], [theirs for _, theirs in results])


_COMPARED = list(dict.fromkeys(figure.workload for figure in FIGURES))
OPTIONS = (
    Option("--against", released.LAST_RELEASE, metavar="COMMIT", help="(%(default)s)"),
    Option("--rounds", 7, quick=1, choices=range(1, 21), metavar="N"),
    Option("--only", _COMPARED, nargs="+", choices=_COMPARED, metavar="WORKLOAD"),
    Option("--directory", Path(tempfile.gettempdir()), type=Path, help="for the data"),
)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse_options(__doc__, OPTIONS, arguments)
    try:
        release = released.source(options.against)
        with unwinding():
            found = asyncio.run(run(release, options))
    except (released.MissingReleaseError, RuntimeError, OSError) as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return INTERRUPTED
    print(f"{'':<32}{'this checkout':>14}{options.against:>14}{'ratio':>7}")
    for row in found:
        print(row)
    return 1 if any(row.worse for row in found) and not options.quick else 0


if __name__ == "__main__":
    sys.exit(main())
