"""The tables of a run: the medians and ranges of the rounds, and Holdfast's ratios to the other systems."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping, Sequence

from benchmarks.compare.table import OURS, number
from benchmarks.handlers.measuring import Result
from benchmarks.handlers.rows import ROWS
from benchmarks.rivals import PEER, TITLES

#: The result of each round, by system and row.
Results = Mapping[tuple[str, str], Sequence[Result]]


def measured_row(system: str, name: str) -> str:
    """Return the row that has a system's figure for the row ``name``."""
    return ROWS[name].peer_row or name if system == PEER else name


def speeds(results: Results, systems: Sequence[str], names: Sequence[str]) -> list[str]:
    """Return the lines of a Markdown table with each row's rate or latency."""
    lines = _head("handler", systems)
    for name in names:
        title = f"{ROWS[name].title}, {'ms ↓' if ROWS[name].live else 'records/s ↑'}"
        lines.append(_line(title, results, systems, name, lambda result: result.figure))
    return lines


def costs(results: Results, systems: Sequence[str], names: Sequence[str]) -> list[str]:
    """Return the lines of a Markdown table with the processor times of the rows that have a backlog."""
    lines = _head("processor time for a record of a backlog, µs ↓", systems)
    for name in names:
        if not (ROWS[name].live or ROWS[name].callers):
            lines += [
                _line(f"`{name}`, worker", results, systems, name, lambda result: result.worker_micros),
                _line(
                    f"`{name}`, busiest server", results, systems, name, lambda result: result.server_micros
                ),
            ]
    return lines


def _head(title: str, systems: Sequence[str]) -> list[str]:
    columns = [TITLES[each] for each in systems] + [f"Holdfast ÷ {TITLES[each]}" for each in systems[1:]]
    return [f"| {title} | {' | '.join(columns)} |", "|---|" + "---:|" * len(columns)]


def _line(
    title: str, results: Results, systems: Sequence[str], name: str, read: Callable[[Result], float]
) -> str:
    rounds = {each: list(map(read, results.get((each, measured_row(each, name)), ()))) for each in systems}
    cells = [_summary(rounds[each], number) for each in systems]
    for each in systems[1:]:
        # A server may use no time at all while a tiny backlog is handled.
        ratios = [ours / theirs for ours, theirs in zip(rounds[OURS], rounds[each], strict=False) if theirs]
        cells.append(_summary(ratios, "{:.2f}".format))
    return f"| {title} | {' | '.join(cells)} |"


def _summary(values: Sequence[float], write: Callable[[float], str]) -> str:
    if not values:
        return "-"
    median, low, high = map(write, (statistics.median(values), min(values), max(values)))
    return median if low == high else f"{median} ({low} to {high})"
