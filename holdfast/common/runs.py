"""Shortens sets of numbers that are mostly consecutive."""

from __future__ import annotations

from collections.abc import Iterable


def runs_of(numbers: Iterable[int]) -> list[tuple[int, int]]:
    """Return the first and the last number of each run of consecutive numbers, in ascending order."""
    runs: list[tuple[int, int]] = []
    for number in sorted(numbers):
        first = runs.pop()[0] if runs and number <= runs[-1][1] + 1 else number
        runs.append((first, number))
    return runs
