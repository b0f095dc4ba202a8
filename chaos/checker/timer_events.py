"""Holds what a history says of delayed records and schedules. Times of brokers are in microseconds."""

from __future__ import annotations

import msgspec

from holdfast.chaos.checker.outcome import Outcome


class DelaySet(msgspec.Struct, tag=True, gc=False):
    """Notes a call of ``publish_later``. The calls for one name follow one another.

    Attributes:
        earliest_us: the true time at the start of the call, plus the delay.
    """

    name: str
    value: str
    earliest_us: int
    outcome: Outcome = Outcome.UNKNOWN


class DelayCancelled(msgspec.Struct, tag=True, gc=False):
    """Notes a call of ``cancel_delayed``; ``answer`` is None if the call got none."""

    name: str
    answer: bool | None = None


class ScheduleSet(msgspec.Struct, tag=True, gc=False):
    """Notes a confirmed schedule with ``missed="all"``, whose records have its name as their value."""

    name: str
    every_us: int
    next_us: int


class Fired(msgspec.Struct, gc=False):
    """Describes a record that a timer has appended; ``due_us`` is its event time."""

    value: str
    due_us: int
    appended_us: int


class TimersAtRest(msgspec.Struct, tag=True, gc=False):
    """Holds the topic of the timers when the cluster has come to rest.

    Attributes:
        waiting: the values of the delayed records that still wait.
        next_ticks: the next tick of each schedule.
        skew_us: how far a broker's clock was from the true time at most; None: a clock has jumped.
    """

    fired: list[Fired]
    waiting: list[str]
    next_ticks: dict[str, int]
    skew_us: int | None


TimerEvent = DelaySet | DelayCancelled | ScheduleSet | TimersAtRest
