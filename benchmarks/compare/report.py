"""The report of a run, and its place in ``benchmarks/comparison.md``."""

from __future__ import annotations

from pathlib import Path

from benchmarks.compare.document import Document, Machine
from benchmarks.compare.table import number, tables
from benchmarks.peers.catalog import LABELS

BEGIN = "<!-- compare: begin -->"
END = "<!-- compare: end -->"


def report(document: Document) -> str:
    """Describe the machine, the versions and all figures, in Markdown."""
    rounds = f"Medians of {document.rounds} rounds" if document.rounds > 1 else "The results of one round"
    lines = [
        _machine(document.machine),
        "",
        f"{rounds} follow. Each throughput workload ran for about {document.seconds:g} s. The number in "
        "brackets is the figure divided by Holdfast's figure. ↑ means that more is better, and ↓ means that "
        "less is better.",
        "",
        f"{_absent(document)}The run used these versions:",
        "",
        *[f"* {system.title}: {system.version}" for system in document.systems.values()],
        "",
        *tables(document),
    ]
    return "\n".join(lines)


def _machine(machine: Machine) -> str:
    return (
        f"The machine had {machine.cores} cores, Linux {machine.kernel} and Python {machine.python}. "
        f"Its load average before the run was {machine.load:.1f}. "
        f"Without any broker, an fsync took {number(machine.sync_ms)} ms, and the disk wrote "
        f"{number(machine.sync_megabytes)} MB/s. A gRPC call took {number(machine.echo_ms)} ms, "
        f"and a gRPC stream carried {number(machine.stream_megabytes)} MB/s."
    )


def _absent(document: Document) -> str:
    """Name the systems that were not installed. The command's own messages say how to install them."""
    names = "; ".join(LABELS[name] for name in document.missing)
    return f"The comparison does not include {names}. " if names else ""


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
