"""What the benchmarks share: a cluster, medians, a table."""

from __future__ import annotations

import os
import statistics
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from holdfast.chaos.processes import LocalCluster


@contextmanager
def local_cluster(
    brokers: int, *, directory: Path | None = None, settings: Mapping[str, str] | None = None
) -> Iterator[LocalCluster]:
    """Run a new cluster that has a leader, and remove its data afterwards."""
    with (
        tempfile.TemporaryDirectory(prefix="holdfast-bench-", dir=directory) as folder,
        LocalCluster(Path(folder), brokers, settings=settings) as cluster,
    ):
        yield cluster


def pids_of(cluster: LocalCluster) -> list[int]:
    """Return the process ids of all brokers."""
    return [broker.pid for broker in cluster.brokers.values()]


@dataclass(frozen=True, slots=True)
class Row:
    """Holds one figure, and the range of its measurements."""

    name: str
    value: float
    unit: str
    spread: tuple[float, float]

    @classmethod
    def median(cls, name: str, values: Sequence[float], unit: str) -> Row:
        """Return the median of several measurements, with their range."""
        return cls(name, statistics.median(values), unit, (min(values), max(values)))

    def __str__(self) -> str:
        low, high = self.spread
        return f"{self.name:<58} {self.value:>12,.2f} {self.unit:<10} [{low:,.2f} … {high:,.2f}]"


def report(rows: list[Row]) -> None:
    """Print the table on standard output."""
    for row in rows:
        print(row)


def calibration(folder: Path | None = None, syncs: int = 300) -> str:
    """The machine: cores, and the median of a bare 4 KiB append with fdatasync in ``folder``."""
    seconds = []
    with tempfile.TemporaryFile(dir=folder) as file:
        for _ in range(syncs):
            file.write(b"x" * 4096)
            file.flush()
            watch = Stopwatch()
            os.fdatasync(file.fileno())
            seconds.append(watch.seconds)
    load = os.getloadavg()[0]
    return (
        f"machine: {os.cpu_count()} cores, load {load:.1f}, "
        f"bare fdatasync {statistics.median(seconds) * 1e3:.2f} ms (median of {syncs})"
    )


class Stopwatch:
    """Seconds since made."""

    def __init__(self) -> None:
        self._start = time.perf_counter()

    @property
    def seconds(self) -> float:
        return time.perf_counter() - self._start
