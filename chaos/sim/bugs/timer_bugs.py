"""Defines the planted bugs of delayed records and schedules."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from weakref import WeakKeyDictionary

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.state import fire
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.timers import planner, timetable
from holdfast.cluster.timers.planner import Step, TimerPlanner
from holdfast.storage import delayed
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2, timers_pb2

_AHEAD_US = 20_000
_APART_US = 300_000


def _fires_ahead() -> AbstractContextManager[None]:
    stock = TimerPlanner.plan

    def plan(self: TimerPlanner, r: Reader, now_us: int) -> list[Step]:
        return stock(self, r, now_us + _AHEAD_US)

    return replaced(TimerPlanner, "plan", plan)


def _in_two_entries(split: Callable[[Step, set[object]], None]) -> AbstractContextManager[None]:
    """Append a record first and change its timer later. Only the leader's memory connects the two."""
    stock = TimerPlanner.plan
    appended: WeakKeyDictionary[TimerPlanner, set[object]] = WeakKeyDictionary()

    def plan(self: TimerPlanner, r: Reader, now_us: int) -> list[Step]:
        steps = stock(self, r, now_us)
        for step in steps:
            split(step, appended.setdefault(self, set()))
            self.hold(step.topic_id, now_us + _APART_US)
        return steps

    return replaced(TimerPlanner, "plan", plan)


def _split_delayed(step: Step, appended: set[object]) -> None:
    first = len(step.records) - len(step.op.delayed)
    for at in reversed(range(len(step.op.delayed))):
        number = step.op.delayed[at].number
        if number in appended:
            del step.records[first + at]
        else:
            appended.add(number)
            del step.op.delayed[at]


def _split_ticks(step: Step, appended: set[object]) -> None:
    for at in reversed(range(len(step.op.ticks))):
        tick = step.op.ticks[at]
        if (tick.name, tick.revision) in appended:
            step.records = [timed for timed in step.records if timed[1].value != tick.name.encode()]
        else:
            appended.add((tick.name, tick.revision))
            del step.op.ticks[at]


def _fires_unchecked() -> AbstractContextManager[None]:
    stock = fire.due_place

    def due_place(context: EntryContext, topic_id: int, due: log_pb2.DueRecord) -> delayed.Locator:
        if delayed.find(context.w, topic_id, due.name) is None:
            # The operation removes this stand-in again, so the tables stay consistent.
            edit = delayed.Edit(context.w)
            edit.add(topic_id, due.name, 1, b"")
            edit.finish()
        place = delayed.find(context.w, topic_id, due.name)
        assert place is not None
        return place if place.due_us == 1 else stock(context, topic_id, due)

    return replaced(fire, "due_place", due_place)


def _newest_tick_only() -> AbstractContextManager[None]:
    def due_ticks(schedule: timers_pb2.Schedule, next_us: int, now_us: int) -> timetable.DueTicks:
        due = timetable.due_ticks(schedule, next_us, now_us)
        return due._replace(ticks=due.ticks[-1:])

    return replaced(planner, "due_ticks", due_ticks)


PLANTED = (
    Planted("fires_ahead", "timers that are nearly due fire together with those that are due", _fires_ahead),
    Planted(
        "delivery_apart",
        "a delayed record is appended in one log entry and removed in another",
        partial(_in_two_entries, _split_delayed),
    ),
    Planted(
        "tick_apart",
        "a tick is appended in one log entry, and its schedule advances in another",
        partial(_in_two_entries, _split_ticks),
    ),
    Planted("fires_unchecked", "a record is appended although it was cancelled meanwhile", _fires_unchecked),
    Planted("newest_tick_only", "missed ticks are left out, whatever the schedule says", _newest_tick_only),
)
