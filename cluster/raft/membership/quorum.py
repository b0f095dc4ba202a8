"""Computes majorities. Every function is pure, and counts all voters of one configuration alike."""

from __future__ import annotations

from collections.abc import Collection


def majority(voters: int) -> int:
    """Return the size of a majority of ``voters``. Any two majorities share a voter."""
    return voters // 2 + 1


def is_majority(agreeing: int, voters: int) -> bool:
    """Tell whether ``agreeing`` voters are a majority of ``voters``."""
    return agreeing >= majority(voters)


def reached_by_majority(positions: Collection[int]) -> int:
    """Return the highest position that a majority has reached, given one position for each voter."""
    return sorted(positions)[-majority(len(positions))]
