"""Words the offsets of archived records that are lost."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from holdfast import ArchiveDamage, ArchiveGap


def describe_ranges(ranges: Iterable[ArchiveGap | ArchiveDamage]) -> list[str]:
    """Return one line for each run of adjacent offsets."""
    starts: dict[tuple[str, int, int], int] = {}
    for topic, number, first, end in sorted(
        (r.topic, r.partition, r.start_offset, r.end_offset) for r in ranges
    ):
        starts[topic, number, end] = starts.pop((topic, number, first), first)
    return [
        f"{topic}[{number}] offsets {first} to {end - 1}" for (topic, number, end), first in starts.items()
    ]
