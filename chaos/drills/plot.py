"""Plots the timeline of a drill: its faults, its leaders, and the rate and latency of its publishes."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from holdfast.chaos.checker.history import Fault
from holdfast.chaos.drills import curves
from holdfast.chaos.drills.curves import Curve, TimeAxis, level, svg_text

_BUCKETS = 120
#: If a leader was not seen for this long, its band is interrupted.
_BAND_GAP_SECONDS = 0.7
_MIN_LATENCY_MS = 0.5
_ROW = 16


@dataclass(frozen=True, slots=True)
class Timeline:
    """Holds what is drawn. Times are seconds.

    Attributes:
        acks: (begun, acknowledged) of publishes.
        leaders: (time, node, term) of looks at a leader.
        end: where the time axis ends.
    """

    acks: Sequence[tuple[float, float]]
    leaders: Sequence[tuple[float, str, int]]
    faults: Sequence[Fault]
    nodes: Sequence[str]
    end: float


def draw(line: Timeline, more: Sequence[Curve] = ()) -> str:
    """Return an HTML element with the plots of the timeline and further curves, on one time axis."""
    axis = TimeAxis(line.end, shaded=[(fault.at, _end_of(fault, line.end)) for fault in line.faults])
    rows = _rows(line.faults)
    plots = [
        TimeAxis(line.end).svg("faults", _ROW * len(rows), _faults(rows, axis)),
        axis.svg("who leads (term)", _ROW * len(line.nodes), _leaders(line, axis)),
        *(curves.draw(curve, axis) for curve in (*_publishes(line), *more)),
    ]
    return "\n".join(["<div>", *plots, "</div>"])


def _end_of(fault: Fault, end: float) -> float:
    return end if fault.ended is None else fault.ended


def _rows(faults: Sequence[Fault]) -> list[list[Fault]]:
    """Arrange the faults in rows, so that none covers another."""
    rows: list[list[Fault]] = []
    for fault in sorted(faults, key=lambda fault: fault.at):
        for row in rows:
            ended = row[-1].ended
            if ended is not None and ended <= fault.at:
                row.append(fault)
                break
        else:
            rows.append([fault])
    return rows


def _faults(rows: Sequence[Sequence[Fault]], axis: TimeAxis) -> Iterator[str]:
    for number, row in enumerate(rows):
        for fault in row:
            label, end = f"{fault.name} {fault.target}", _end_of(fault, axis.end)
            until = "the end" if fault.ended is None else f"{end:.2f} s"
            tip = f"{label}: {fault.detail} ({fault.at:.2f} s to {until})"
            yield axis.bar(fault.at, end, _ROW * number, 12, "bar", tip)
            if fault.at > 0.8 * axis.end:  # Near the right edge, the label has room only on the left.
                yield svg_text(axis.x(end) - 3, _ROW * number + 10, label, 'text-anchor="end"')
            else:
                yield svg_text(axis.x(fault.at) + 3, _ROW * number + 10, label)


def bands(leaders: Sequence[tuple[float, str, int]]) -> list[tuple[str, int, float, float]]:
    """Return (node, term, from, to) for each uninterrupted leadership."""
    found: list[tuple[str, int, float, float]] = []
    last: dict[str, int] = {}
    for at, node, term in sorted(leaders):
        place = last.get(node)
        if place is not None and found[place][1] == term and at - found[place][3] < _BAND_GAP_SECONDS:
            found[place] = (node, term, found[place][2], at)
        else:
            last[node] = len(found)
            found.append((node, term, at, at))
    return found


def _leaders(line: Timeline, axis: TimeAxis) -> Iterator[str]:
    found = bands(line.leaders)
    for number, node in enumerate(line.nodes):
        top = _ROW * number
        yield level(top + _ROW / 2, node)
        for _, term, begin, end in (band for band in found if band[0] == node):
            tip = f"{node} leads term {term}, {begin:.2f} s to {end:.2f} s"
            yield axis.bar(begin, end, top + 1, 13, f"leader c{number % 5}", tip)
            yield svg_text(axis.x(begin) + 3, top + 11, str(term))


def _publishes(line: Timeline) -> tuple[Curve, Curve]:
    """Return the rate and the latency of the acknowledged publishes. A silence is a gap in the latency."""
    step = max(line.end, 0.1) / _BUCKETS
    latencies: list[list[float]] = [[] for _ in range(_BUCKETS)]
    for begun, ended in line.acks:
        latencies[min(int(ended / step), _BUCKETS - 1)].append((ended - begun) * 1e3)
    buckets = [(step * (number + 0.5), bucket) for number, bucket in enumerate(latencies)]
    quantiles = {
        name: [(at, quantile(bucket, share)) for at, bucket in buckets if bucket]
        for name, share in (("p50", 0.5), ("p99", 0.99))
    }
    rate = [(at, len(bucket) / step) for at, bucket in buckets]
    title = "latency of acknowledged publishes, ms (log)"
    return (
        Curve("acknowledged records per second", {"acks": rate}),
        Curve(title, quantiles, gap_s=1.5 * step, log_from=_MIN_LATENCY_MS),
    )


def quantile(values: Sequence[float], share: float) -> float:
    """Return the smallest value that ``share`` of all values do not exceed, or 0.0 without values."""
    if not values:
        return 0.0
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, max(0, math.ceil(share * len(ordered)) - 1))]
