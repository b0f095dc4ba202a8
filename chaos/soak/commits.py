"""Reads the time of a broker's commits from its metrics."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

_DURATION = "holdfast_commit_duration_seconds"


@dataclass(frozen=True, slots=True)
class Commits:
    """Counts the commits of some period, and their time."""

    count: float = 0.0
    seconds: float = 0.0
    #: The number of commits that took at most so many seconds, by the bounds of the metric's buckets.
    within: dict[str, float] = field(default_factory=dict)
    #: Large entries take more processor time in a fragmented file, whatever else the machine does.
    large_writes: float = 0.0
    large_write_cpu_s: float = 0.0

    @classmethod
    def from_metrics(cls, series: Mapping[str, float]) -> Commits:
        """Return the commits since a broker's start, from the series of its page for Prometheus."""
        bucket = f'{_DURATION}_bucket{{le="'
        return cls(
            series.get(f"{_DURATION}_count", 0.0),
            series.get(f"{_DURATION}_sum", 0.0),
            {name.split('"')[1]: count for name, count in series.items() if name.startswith(bucket)},
            series.get("holdfast_storage_large_writes_total", 0.0),
            series.get("holdfast_storage_large_write_cpu_seconds_total", 0.0),
        )

    def since(self, earlier: Commits) -> Commits:
        """Return the commits after an earlier reading of the same process."""
        return Commits(
            self.count - earlier.count,
            self.seconds - earlier.seconds,
            {bound: count - earlier.within.get(bound, 0.0) for bound, count in self.within.items()},
            self.large_writes - earlier.large_writes,
            self.large_write_cpu_s - earlier.large_write_cpu_s,
        )

    @property
    def mean_ms(self) -> float:
        """Return the mean time of a commit."""
        return 1e3 * self.seconds / max(self.count, 1)

    @property
    def p99_bound_ms(self) -> float:
        """Return the upper bound of the bucket that has the 99th percentile."""
        enough = (float(bound) for bound, count in self.within.items() if count >= 0.99 * self.count)
        return 1e3 * min(enough, default=0.0)

    @property
    def large_write_cpu_ms(self) -> float:
        """Return the mean processor time for storing a large entry."""
        return 1e3 * self.large_write_cpu_s / max(self.large_writes, 1)
