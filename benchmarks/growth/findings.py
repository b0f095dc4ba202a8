"""What was measured, and the arithmetic of it. No I/O."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from benchmarks.compare.table import number


@dataclass(frozen=True, slots=True)
class Finding:
    """One row: ``here`` in words, resting on ``figures``, which are empty if nothing was measured."""

    what: str
    here: str
    figures: dict[str, Any] = field(default_factory=dict)


def share(what: str, ours: Sequence[float], base: Sequence[float], unit: str) -> Finding:
    """The median of ``ours`` as a share of the median of ``base``; both measured in pairs.

    Raises ValueError when they are not pairs, or none.
    """
    if not ours or len(ours) != len(base):
        raise ValueError(f"{len(ours)} and {len(base)} figures are no pairs")
    top, bottom = statistics.median(ours), statistics.median(base)
    ratio = top / bottom
    pairs = [one / other for one, other in zip(ours, base, strict=True)]
    return Finding(
        what,
        f"{ratio:.1%} ({number(top)} : {number(bottom)} {unit}; pairs {min(pairs):.0%} … {max(pairs):.0%})",
        {"ratio": ratio, "ours": list(ours), "base": list(base), "unit": unit},
    )


def difference(what: str, ours: Sequence[float], base: Sequence[float]) -> Finding:
    """Subtract the median of ``base`` from that of ``ours``. Raises ValueError for none."""
    if not ours or not base:
        raise ValueError("nothing was measured")
    top, bottom = statistics.median(ours), statistics.median(base)
    return Finding(
        what,
        f"{top:.2f} s : {bottom:.2f} s ({top - bottom:+.2f} s)",
        {"difference": top - bottom, "ours": list(ours), "base": list(base), "unit": "s"},
    )


def durations(what: str, seconds: Sequence[float], cuts: Sequence[float]) -> Finding:
    """Give the median and the worst of ``seconds``. Raises ValueError for none."""
    if not seconds:
        raise ValueError("nothing was measured")
    middle, worst = statistics.median(seconds), max(seconds)
    return Finding(
        what,
        f"median {middle:.2f} s, worst {worst:.2f} s (best {min(seconds):.2f} s; "
        f"of it the cutting {statistics.median(cuts):.2f} s)",
        {"median": middle, "worst": worst, "seconds": list(seconds), "cutting": list(cuts)},
    )


def not_measured(what: str, why: str) -> Finding:
    return Finding(what, why)


def table(findings: Sequence[Finding]) -> list[str]:
    """Lines, in Markdown."""
    return [
        "| | measured |",
        "|---|---|",
        *(f"| {_cell(one.what)} | {_cell(one.here)} |" for one in findings),
    ]


def _cell(text: str) -> str:
    """On one line and within its cell."""
    return " ".join(text.split()).replace("|", "\\|")
