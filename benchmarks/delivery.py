"""``python -m benchmarks delivery``: records per second that a member of a group receives and settles.

This checkout and a released commit each have three local brokers and one client process. They work in turn,
round by round, so that both meet the same machine; the result is the median of the rounds' ratios.

``subscribe``: a plain subscription, each record acked by itself. ``partition``: whole batches,
``ack_through`` once per fetch. ``key``: 64 records in flight, each acked by itself.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from benchmarks.options import BROKERS, Option, parse_options, refuse
from holdfast.chaos import released

WORKLOADS = ("subscribe", "partition", "key")
_WORK = Path(__file__).resolve().with_name("delivery_work.py")


class Side:
    """The brokers and the client of one source tree."""

    def __init__(self, stack: ExitStack, tree: Path, records: int, brokers: int) -> None:
        self._process = stack.enter_context(
            subprocess.Popen(
                [sys.executable, _WORK, str(records), str(brokers)],
                env=os.environ | released.environment(tree),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        )
        self._answer()

    def measure(self, name: str) -> float:
        """Run a workload, and return its records per second."""
        print(name, file=self._process.stdin, flush=True)
        return float(self._answer())

    def _answer(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline() or sys.exit("a client of the benchmark has failed")


def compare(name: str, ours: Side, theirs: Side, runs: int, commit: str) -> str:
    """Run a workload on both sides in turn, and describe the result."""
    rates: dict[Side, list[float]] = {ours: [], theirs: []}
    for run in range(runs):
        for side in (ours, theirs) if run % 2 else (theirs, ours):
            rates[side].append(side.measure(name))
    ratios = [new / old for new, old in zip(rates[ours], rates[theirs], strict=True)]
    return (
        f"{name}: {median(rates[ours]):,.0f} records/s, {commit} {median(rates[theirs]):,.0f}; "
        f"{median(ratios):.2f} times ({min(ratios):.2f} to {max(ratios):.2f})"
    )


OPTIONS = (
    BROKERS,
    Option("--runs", 7, quick=1),
    Option("--records", 400_000, quick=400, help="published to each of the two topics"),
    Option("--only", "", choices=("", *WORKLOADS)),
    Option("--against", released.FIRST_RELEASE, help="the commit to compare with"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    try:
        other = released.source(options.against)
    except released.MissingReleaseError as error:
        refuse(str(error))
    with ExitStack() as stack:
        ours, theirs = (
            Side(stack, tree, options.records, options.brokers) for tree in (_WORK.parents[1], other)
        )
        for name in [options.only] if options.only else WORKLOADS:
            print(compare(name, ours, theirs, options.runs, options.against), flush=True)


if __name__ == "__main__":
    main()
