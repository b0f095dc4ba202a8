"""The report of a run, and its place on the page about performance."""

from __future__ import annotations

from pathlib import Path

from benchmarks.compare.document import Document
from benchmarks.compare.table import tables

BEGIN = "<!-- compare: begin -->"
END = "<!-- compare: end -->"


def report(document: Document) -> str:
    """Describe the machine, the versions and all figures, in Markdown."""
    rounds = f"Medians of {document.rounds} rounds" if document.rounds > 1 else "The results of one round"
    lines = [
        f"`{document.machine}`",
        "",
        f"{rounds} follow. Each throughput workload ran for about {document.seconds:g} s. The number in "
        "brackets is the figure divided by Holdfast's figure. ↑ means that more is better, and ↓ means that "
        "less is better.",
        "",
        *[f"* {system.title}: {system.version}" for system in document.systems.values()],
        *[f"* not compared: {name}: {why}" for name, why in document.missing.items()],
        "",
        *tables(document),
    ]
    return "\n".join(lines)


def check_markers(text: str, where: Path) -> None:
    """Raises ValueError unless both markers are there, once and in order."""
    if text.count(BEGIN) != 1 or text.count(END) != 1 or text.index(BEGIN) > text.index(END):
        raise ValueError(f"{where} needs one line {BEGIN} and, after it, one line {END}")


def embedded(text: str, between: str, where: Path) -> str:
    """``text`` with what stands between the markers replaced. Raises ValueError without markers."""
    check_markers(text, where)
    before, _, rest = text.partition(BEGIN)
    after = rest.partition(END)[2]
    return f"{before}{BEGIN}\n{between.strip()}\n{END}{after}"
