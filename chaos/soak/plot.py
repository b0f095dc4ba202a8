"""Shows a run as one page, which has no script and fetches nothing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from html import escape

from holdfast.chaos.drills.curves import Curve, Mark, Point, TimeAxis, draw
from holdfast.chaos.drills.report import STYLE

#: A broker without samples for this many seconds was down.
_GAP_S = 25.0


def panel(title: str, unit: str, lines: Mapping[str, Sequence[Point]]) -> Curve:
    """Make a plot that leaves a gap where a broker was down."""
    return Curve(f"{title}, {unit}" if unit else title, lines, gap_s=_GAP_S)


def page(title: str, summary: Sequence[str], panels: Sequence[Curve], marks: Sequence[Mark]) -> str:
    """Return the HTML document."""
    end = max((at for each in panels for line in each.lines.values() for at, _ in line), default=1.0)
    plots = "\n".join(draw(each, TimeAxis(end, marks)) for each in panels)
    notes = "".join(f"<li>{mark.at:.0f} s: {escape(mark.label)}</li>" for mark in marks)
    text = escape("\n".join(summary))
    return (
        f"<!doctype html><html lang=en><meta charset=utf-8><title>{escape(title)}</title>"
        f"<style>{STYLE}</style><h1>{escape(title)}</h1><pre>{text}</pre>{plots}"
        f"<h2>What was done to it</h2><ul>{notes}</ul></html>\n"
    )
