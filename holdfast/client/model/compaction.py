"""Describes the progress of a pass of compaction."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class CompactionProgress:
    """Says how far a pass of ``compact_topic`` has come.

    Attributes:
        removed: the number of records that the pass has removed.
        keyless: the number of newly scanned records without a key. Compaction keeps them.
        done, total: the progress, in offsets that were not compacted before. A new leader restarts the count.
    """

    removed: int
    keyless: int
    done: int
    total: int
