"""Judges the figures of one step."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from holdfast.chaos.cgroups import Limits

SLOWEST_LIVE_S = 0.5
#: Any step may read this much for index pages, and for the live clients.
_SPARE_BYTES, _SPARE_READS = 30_000_000, 2_000
#: At 3,000 reads a second, reads of this size give 70 MB/s.
_BULK_READ_BYTES = 23_000
_RECORD_BYTES, _RECORD_READS = 100_000, 6
_KEY_BYTES, _KEY_READS = 16_384, 2
#: A step may take a multiple of the disk's time, because background jobs rest between their steps.
_SPARE_S, _DISK_TIMES = 30.0, 5


class Work(NamedTuple):
    """Says what a step has to read: bytes in bulk, scattered records, and idempotency keys."""

    bulk_bytes: int = 0
    records: int = 0
    keys: int = 0


class Figures(NamedTuple):
    """Holds what was measured in a step. The reads are those of the broker that read the most."""

    seconds: float
    read_bytes: int
    reads: int | None
    publish_s: float
    delivery_s: float
    elections: int
    watchdog: int

    def __str__(self) -> str:
        return (
            f"seconds={self.seconds:.1f} read_mb={self.read_bytes / 1e6:.0f} "
            f"reads={'uncounted' if self.reads is None else self.reads} "
            f"publish_ms={self.publish_s * 1e3:.0f} delivery_ms={self.delivery_s * 1e3:.0f} "
            f"elections={self.elections} watchdog={self.watchdog}"
        )


def violations(seen: Figures, work: Work, limits: Limits) -> Iterator[tuple[str, str]]:
    """Yield the name and the details of each promise that a step has broken."""
    size = _SPARE_BYTES + 2 * work.bulk_bytes + work.records * _RECORD_BYTES + work.keys * _KEY_BYTES
    reads = _SPARE_READS + work.bulk_bytes // _BULK_READ_BYTES
    reads += work.records * _RECORD_READS + work.keys * _KEY_READS
    seconds = _SPARE_S + _DISK_TIMES * max(size / limits.bytes_per_s, reads / limits.reads_per_s)
    for promise, what, value, limit in (
        ("load-causes-no-election", "elections", seen.elections, 0),
        ("watchdog-stays-silent", "reports of the watchdog", seen.watchdog, 0),
        ("live-clients-are-served", "ms for a publish", seen.publish_s * 1e3, SLOWEST_LIVE_S * 1e3),
        ("live-clients-are-served", "ms for a delivery", seen.delivery_s * 1e3, SLOWEST_LIVE_S * 1e3),
        ("reads-are-bounded", "MB read", seen.read_bytes / 1e6, size / 1e6),
        ("reads-are-bounded", "reads", seen.reads or 0, reads),
        ("step-ends-in-time", "seconds", seen.seconds, seconds),
    ):
        if value > limit:
            yield promise, f"{value:,.0f} {what}, where {limit:,.0f} are allowed"
