"""Plots what a drill or a soak has measured over time, as SVG. ``report.STYLE`` has the colours."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from html import escape

_WIDTH, _HEIGHT = 960, 130
LEFT, RIGHT = 64, _WIDTH - 12
_TOP = 22
_COLOURS = 5

Point = tuple[float, float]


@dataclass(frozen=True, slots=True)
class Curve:
    """Holds the data of one plot.

    Attributes:
        title: with the unit.
        lines: (seconds of the drill, value) by name.
        bound: what the values should stay below; None: there is no such bound.
        gap_s: a longer time between two samples is left open.
        log_from: the positive value at which a logarithmic scale begins. With None, the scale is linear.
    """

    title: str
    lines: Mapping[str, Sequence[Point]]
    bound: float | None = None
    gap_s: float = math.inf
    log_from: float | None = None


@dataclass(frozen=True, slots=True)
class Mark:
    """Names something that happened at ``at`` seconds."""

    at: float
    label: str


def rates(moments: Iterable[float], step: float = 0.25) -> list[tuple[float, float]]:
    """Return the moments per second, for each ``step`` between the first and the last."""
    counts = Counter(math.floor(moment / step) for moment in moments)
    if not counts:
        return []
    return [((place + 0.5) * step, counts[place] / step) for place in range(min(counts), max(counts) + 1)]


@dataclass(frozen=True, slots=True)
class TimeAxis:
    """Draws what all plots of a page share: the seconds up to ``end``, the marks, and the shaded spans."""

    end: float
    marks: Sequence[Mark] = ()
    shaded: Sequence[tuple[float, float]] = ()

    def x(self, at: float) -> float:
        """Return the horizontal position of a time."""
        return LEFT + (RIGHT - LEFT) * min(max(at / max(self.end, 0.1), 0.0), 1.0)

    def bar(self, begin: float, end: float, top: float, height: float, style: str, tip: str = "") -> str:
        """Return a rectangle that spans a time. Even the shortest span stays visible."""
        width = max(self.x(end) - self.x(begin), 1.5)
        place = f'x="{self.x(begin):.1f}" y="{top}" width="{width:.1f}" height="{height}"'
        return f'<rect class="{style}" {place}><title>{escape(tip)}</title></rect>'

    def svg(self, title: str, height: float, parts: Iterable[str]) -> str:
        """Return a whole plot. The parts are drawn from 0 down to ``height``."""
        marks = (
            f'<line class="bound" x1="{self.x(mark.at):.1f}" x2="{self.x(mark.at):.1f}" y2="{height}">'
            f"<title>{escape(mark.label)}</title></line>"
            for mark in self.marks
        )
        seconds = range(0, math.ceil(self.end), max(1, round(self.end / 10)))
        lines = [
            f'<svg viewBox="0 -{_TOP} {_WIDTH} {height + 2 * _TOP}" role="img" aria-label="{escape(title)}">',
            svg_text(LEFT, -8, title, 'class="title"'),
            f'<line class="axis" x1="{LEFT}" x2="{LEFT}" y2="{height}"/>',
            *(self.bar(begin, end, 0, height, "fault") for begin, end in self.shaded),
            *parts,
            *marks,
            *(svg_text(self.x(at), height + 14, f"{at} s", 'text-anchor="middle"') for at in seconds),
        ]
        return "\n".join([*lines, "</svg>"])


def svg_text(x: float, y: float, words: str, more: str = "") -> str:
    """Return a text element; ``more`` holds further attributes."""
    return f'<text x="{x:.1f}" y="{y:.1f}" {more}>{escape(words)}</text>'


def level(y: float, label: str, style: str = "grid") -> str:
    """Return a horizontal line, with a label on its left."""
    line = f'<line class="{style}" x1="{LEFT}" x2="{RIGHT}" y1="{y:.1f}" y2="{y:.1f}"/>'
    return line + svg_text(LEFT - 6, y + 4, label, 'text-anchor="end"')


def draw(curve: Curve, axis: TimeAxis) -> str:
    """Return the plot of a curve."""
    highest = max([*(value for line in curve.lines.values() for _, value in line), curve.bound or 0.0, 1e-9])
    ticks = [0.0, highest / 2, highest]
    if lowest := curve.log_from:
        decades = max(1, math.ceil(math.log10(highest / lowest)))
        ticks = [lowest * 10**decade for decade in range(decades + 1)]

    def y(value: float) -> float:
        share = math.log(max(value / lowest, 1), ticks[-1] / lowest) if lowest else value / highest
        return _HEIGHT * (1 - share)

    parts = [level(y(tick), f"{tick:,.0f}" if tick >= 100 else f"{tick:.3g}") for tick in ticks]
    if curve.bound is not None:
        parts += [level(y(curve.bound), "", "bound"), svg_text(LEFT + 4, y(curve.bound) + 12, "bound")]
    for number, (name, line) in enumerate(curve.lines.items()):
        colour = f"l{number % _COLOURS}"
        for stretch in _stretches(line, curve.gap_s):
            # The first point is doubled, so that a single sample shows as a dot.
            points = " ".join(f"{axis.x(at):.1f},{y(value):.1f}" for at, value in [stretch[0], *stretch])
            parts.append(f'<polyline class="{colour}" points="{points}"/>')
        parts.append(svg_text(RIGHT - 4, 12 + 14 * number, name, f'class="{colour}" text-anchor="end"'))
    return axis.svg(curve.title, _HEIGHT, parts)


def _stretches(line: Sequence[Point], gap_s: float) -> list[list[Point]]:
    found: list[list[Point]] = []
    for point in line:
        if not found or point[0] - found[-1][-1][0] > gap_s:
            found.append([])
        found[-1].append(point)
    return found
