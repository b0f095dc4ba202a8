"""Converts between offsets and the base and runs of the protocol's OffsetRuns."""

from __future__ import annotations

from collections.abc import Sequence


def runs_of(offsets: Sequence[int]) -> tuple[int, list[int]]:
    """Encode ascending offsets as the base and runs of an OffsetRuns."""
    base = offsets[0]
    if offsets[-1] - base + 1 == len(offsets):
        return base, [0, len(offsets)]
    runs: list[int] = []
    gap, first, last = 0, base, base
    for offset in offsets[1:]:
        if offset != last + 1:
            runs += (gap, last + 1 - first)
            gap, first = offset - last - 1, offset
        last = offset
    runs += (gap, last + 1 - first)
    return base, runs


def offsets_of(base: int, runs: Sequence[int]) -> list[int]:
    """List the offsets of an OffsetRuns."""
    offsets: list[int] = []
    at = base
    for gap, length in zip(runs[::2], runs[1::2], strict=False):
        at += gap
        offsets += range(at, at + length)
        at += length
    return offsets
