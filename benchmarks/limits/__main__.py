"""Measures what this machine allows, what Holdfast reaches of it, and where the time goes."""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

import uvloop

from benchmarks.limits import ledger, parts, physical, rhythm, table, takeover, timeline
from benchmarks.limits.measured import Measured, measure
from benchmarks.limits.work import WORK
from benchmarks.options import Option, parse_options

#: Beside the workloads of ``work``.
_FAILOVER = "failover"


def run(arguments: argparse.Namespace, tell: Callable[[str], None]) -> list[str]:
    """Measure, print each page as soon as it is ready, and return the lines of the summary."""
    measured: dict[str, Measured] = {}
    failovers: list[float] = []
    with tempfile.TemporaryDirectory(prefix="holdfast-limits-", dir=arguments.data) as scratch:
        folder = Path(scratch)
        alone = physical.measure(folder, arguments.seconds / 3, tell)
        for name in arguments.only or [*WORK, _FAILOVER]:
            tell(name)
            if name == _FAILOVER:
                rounds = [uvloop.run(takeover.once(folder)) for _ in range(arguments.kills)]
                failovers = [one["done"] for one in rounds]
                _print(name, takeover.table(rounds))
                continue
            closely = not (arguments.quick or arguments.no_profiles)
            sequential = name == "sequential"
            one = measure(
                name, folder, arguments.seconds, profile=closely, count_calls=sequential and closely
            )
            measured[name] = one
            page = ledger.page(one)
            if closely and (sequential or name.startswith("pipelined")):
                page += rhythm.measure(name, folder, arguments.seconds)
            if sequential:
                page += uvloop.run(timeline.run(1000, folder, usage=False))
            _print(name, page)
        tell("appends once more")
        alone = replace(alone, append_after=physical.appends(folder, arguments.seconds / 3))
        _print("machine", [machine(), "", *parts.parts(alone)])
    return [f"`{machine()}`", "", *table.markdown(table.rows(alone, measured, failovers))]


def _print(name: str, page: Sequence[str]) -> None:
    print(f"\n=== {name}\n")
    print("\n".join(page), flush=True)


def machine() -> str:
    load = os.getloadavg()[0]
    return f"machine: {os.cpu_count()} cores, Linux {os.uname().release.partition('-')[0]}, load {load:.1f}"


OPTIONS = (
    Option("--only", action="append", choices=[*WORK, _FAILOVER], help="these workloads only"),
    Option("--seconds", 3.0, quick=0.06, help="of each pass of each workload"),
    Option("--kills", 5, quick=1, help="leaders to kill for the failover's page"),
    Option("--no-profiles", action="store_true", help="take no profiles, as with --quick"),
    Option("--data", type=Path, help="folder for data, on the disk to be measured"),
)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse_options(__doc__, OPTIONS, arguments)
    began = time.monotonic()

    def tell(what: str) -> None:
        print(f"{time.monotonic() - began:6.1f} s  {what}", file=sys.stderr, flush=True)

    lines = run(options, tell)
    _print("limits", lines)
    tell("done")
    return 0


if __name__ == "__main__":
    sys.exit(main())
