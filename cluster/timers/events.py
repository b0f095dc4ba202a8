"""Holds the events of timers, for metrics and the log. The leader emits them once a step is committed."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class TimersFired:
    """Reports records that were appended. ``kind`` is "delayed" or "schedule"."""

    topic: str
    kind: str
    records: int
    #: How late the oldest record was, in seconds.
    late: float


@dataclass(frozen=True, slots=True)
class TicksSkipped:
    """Reports that the rule of a schedule left out missed ticks, beginning with ``first_us``."""

    schedule: str
    topic: str
    first_us: int


@dataclass(frozen=True, slots=True)
class DelayedDropped:
    """Reports delayed records that were dropped because their topic was deleted."""

    topic_id: int
    records: int
