"""Plots what a drill or a soak has measured over time, as SVG. ``report.STYLE`` has the colours."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from html import escape

from holdfast.chaos.drills.plot import svg_text

_WIDTH, _HEIGHT = 960, 130
_LEFT, _RIGHT, _TOP, _BOTTOM = 64, 12, 22, 20
_COLOURS = 5

Point = tuple[float, float]


@dataclass(frozen=True, slots=True)
class Curve:
    """One plot.

    Attributes:
        title: with the unit.
        lines: (seconds of the drill, value) by name.
        bound: what the values should stay below; None: there is no such bound.
        gap_s: a longer time between two samples is left open.
    """

    title: str
    lines: Mapping[str, Sequence[Point]]
    bound: float | None = None
    gap_s: float = math.inf


@dataclass(frozen=True, slots=True)
class Mark:
    """Names something that happened at ``at`` seconds."""

    at: float
    label: str


def rates(moments: Iterable[float], step: float = 0.25) -> list[tuple[float, float]]:
    """How many of these moments there were in a second, for each ``step`` between the first and the last."""
    counts = Counter(math.floor(moment / step) for moment in moments)
    if not counts:
        return []
    return [((place + 0.5) * step, counts[place] / step) for place in range(min(counts), max(counts) + 1)]


def draw(curve: Curve, end: float, marks: Sequence[Mark] = ()) -> str:
    """Draw a plot whose time axis ends at ``end``, as that of the timeline above it."""
    values = [value for line in curve.lines.values() for _, value in line]
    highest = max([*values, curve.bound or 0.0, 1e-9])
    width, bottom = _WIDTH - _LEFT - _RIGHT, _TOP + _HEIGHT

    def x(at: float) -> float:
        return _LEFT + width * min(max(at / max(end, 0.1), 0.0), 1.0)

    def y(value: float) -> float:
        return bottom - _HEIGHT * value / highest

    parts = [
        f'<svg viewBox="0 0 {_WIDTH} {bottom + _BOTTOM}" role="img" aria-label="{escape(curve.title)}">',
        svg_text(_LEFT, _TOP - 8, curve.title, 'class="title"'),
        f'<line class="axis" x1="{_LEFT}" x2="{_LEFT}" y1="{_TOP}" y2="{bottom}"/>',
    ]
    for share in (0.0, 0.5, 1.0):
        at = y(highest * share)
        parts.append(f'<line class="grid" x1="{_LEFT}" x2="{_LEFT + width}" y1="{at:.1f}" y2="{at:.1f}"/>')
        parts.append(svg_text(_LEFT - 6, at + 4, f"{highest * share:.3g}", 'text-anchor="end"'))
    if curve.bound is not None:
        at = y(curve.bound)
        parts.append(f'<line class="bound" x1="{_LEFT}" x2="{_LEFT + width}" y1="{at:.1f}" y2="{at:.1f}"/>')
        parts.append(svg_text(_LEFT + 4, at - 4, "bound", 'class="title"'))
    for mark in marks:
        parts.append(
            f'<line class="bound" x1="{x(mark.at):.1f}" x2="{x(mark.at):.1f}" y1="{_TOP}" y2="{bottom}">'
            f"<title>{escape(mark.label)}</title></line>"
        )
    for number, (name, line) in enumerate(curve.lines.items()):
        colour = f"l{number % _COLOURS}"
        for stretch in _stretches(line, curve.gap_s):
            points = " ".join(f"{x(at):.1f},{y(value):.1f}" for at, value in stretch)
            parts.append(f'<polyline class="{colour}" points="{points}"/>')
        parts.append(
            svg_text(_LEFT + width - 4, _TOP + 12 + 14 * number, name, f'class="{colour}" text-anchor="end"')
        )
    for second in range(0, math.ceil(end), max(1, round(end / 10))):
        parts.append(svg_text(x(second), bottom + 14, f"{second} s", 'text-anchor="middle"'))
    return "\n".join([*parts, "</svg>"])


def _stretches(line: Sequence[Point], gap_s: float) -> list[list[Point]]:
    found: list[list[Point]] = []
    for point in line:
        if not found or point[0] - found[-1][-1][0] > gap_s:
            found.append([])
        found[-1].append(point)
    return found
