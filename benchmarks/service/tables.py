"""Prints the figures of all systems, and those of the tutorials' path beside their goals."""

from __future__ import annotations

import argparse
from collections.abc import Mapping

from benchmarks.compare.table import number
from benchmarks.service.systems import SYSTEMS
from benchmarks.service.trial import Trial

#: The name of a release's database is that of its system with this ending.
OF_RELEASE = "_release"
#: Each goal has a title, a system, a measure, the database by whose figure it is divided, and its bound.
_GOALS = (
    ("delay at {rate:g} events a second, against PgQueuer", "tutorial", "flowing", "pgqueuer", "at most 2.2"),
    ("delay after a quiet time, against PgQueuer", "tutorial", "quiet", "pgqueuer", "at most 2.2"),
    ("statements a second of an idle worker", "tutorial", "idle", None, "at most 3"),
    ("rate with `batch=100`, against the release", "batched", "backlog", "batched_release", "at least 1.4"),
    (
        "commits of eight writers with a synchronous replica, against the release",
        *("tutorial", "writers", "tutorial_release", "at least 0.95"),
    ),
)


def print_figures(trials: Mapping[str, Trial], options: argparse.Namespace) -> None:
    """Print a row for each system."""
    print(
        f"| | delay at {options.rate:g} events/s, ms ↓ | delay after {options.quiet:g} quiet seconds, ms ↓ "
        "| backlog, events/s ↑ | idle worker, statements/s ↓ |\n|---|---:|---:|---:|---:|"
    )
    for trial in trials.values():
        cells = (number(trial.figure(each)) for each in ("flowing", "quiet", "backlog", "idle"))
        print(f"| {_title(trial)} | {' | '.join(cells)} |")
    print()
    for trial in trials.values():
        if rates := trial.samples["writers"]:
            spread = f"{number(min(rates))} to {number(max(rates))}"
            usual = number(trial.figure("writers"))
            print(f"{_title(trial)}: eight writers commit {usual} a second ({spread}).")


def print_goals(trials: Mapping[str, Trial], options: argparse.Namespace) -> None:
    """Print a row for each goal. A cell names the systems that it lacks."""

    def cell(database: str, measure: str, base: str | None) -> str:
        if missing := [each for each in (database, base) if each is not None and each not in trials]:
            system = missing[0].removesuffix(OF_RELEASE)
            return f"needs {'--against' if system in trials else system}"
        return f"{trials[database].figure(measure) / (trials[base].figure(measure) if base else 1):.2f}"

    print("\n| | the release | this checkout | goal |\n|---|---:|---:|---:|")
    for title, system, measure, base, goal in _GOALS:
        cells = (cell(each, measure, base) for each in (system + OF_RELEASE, system))
        print(f"| {title.format(rate=options.rate)} | {' | '.join(cells)} | {goal} |")


def _title(trial: Trial) -> str:
    return SYSTEMS[trial.system].title + (" (the release)" if trial.database.endswith(OF_RELEASE) else "")
