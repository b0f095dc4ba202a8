"""Judges delayed records and schedules: never early, exactly once, and not after a cancellation."""

from __future__ import annotations

from collections import Counter, defaultdict

from holdfast.chaos.checker.outcome import Outcome
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.timer_events import DelayCancelled, DelaySet, Fired, ScheduleSet, TimersAtRest
from holdfast.chaos.checker.view import View


def check(view: View, findings: Findings) -> None:
    """Compare the calls of clients with the records that timers have appended."""
    for rest in view.of(TimersAtRest):
        fired: dict[str, list[Fired]] = defaultdict(list)
        for record in rest.fired:
            fired[record.value].append(record)
            if rest.skew_us is not None and record.appended_us < record.due_us:
                early_us = record.due_us - record.appended_us
                findings.add("timer-early", f"{record.value!r} was appended {early_us} µs before its time")
        _check_delays(view, rest, fired, findings)
        _check_ticks(view, rest, fired, findings)


def _check_delays(view: View, rest: TimersAtRest, fired: dict[str, list[Fired]], findings: Findings) -> None:
    answers = {cancel.name: cancel.answer for cancel in view.of(DelayCancelled)}
    last = {delay.name: delay for delay in view.of(DelaySet)}
    for delay in view.of(DelaySet):
        records = fired[delay.value]
        copies = len(records) + rest.waiting.count(delay.value)
        replaced = last[delay.name] is not delay
        if rest.skew_us is None:
            # After a jump of a clock a broker may take a retry for a new call, which gets a new due time.
            if len({record.due_us for record in records}) < len(records):
                findings.add("timer-twice", f"{delay.value!r} was appended twice for one due time")
            may_be_gone = replaced or delay.name in answers
        else:
            if copies > 1:
                findings.add("timer-twice", f"{delay.value!r} was delayed once and is there {copies} times")
            if any(record.appended_us < delay.earliest_us - rest.skew_us for record in records):
                findings.add("timer-early", f"{delay.value!r} was appended before its delay was over")
            if copies and answers.get(delay.name) and not replaced:
                findings.add("cancel-ignored", f"{delay.value!r} is there, and its cancellation succeeded")
            may_be_gone = replaced or answers.get(delay.name, False) is not False
        if delay.outcome is Outcome.OK and not copies and not may_be_gone:
            findings.add("timer-lost", f"{delay.value!r} was confirmed, and was neither appended nor waits")


def _check_ticks(view: View, rest: TimersAtRest, fired: dict[str, list[Fired]], findings: Findings) -> None:
    for name in rest.next_ticks:
        for due_us, count in Counter(record.due_us for record in fired[name]).items():
            if count > 1:
                findings.add("tick-twice", f"tick {due_us} of schedule {name!r} has fired {count} times")
    for schedule in view.of(ScheduleSet):
        next_us = rest.next_ticks.get(schedule.name)
        if next_us is None:
            findings.add("tick-lost", f"schedule {schedule.name!r} was confirmed and is gone")
        elif rest.skew_us is not None:
            expected = set(range(schedule.next_us, next_us, schedule.every_us))
            if missing := expected - {record.due_us for record in fired[schedule.name]}:
                findings.add("tick-lost", f"tick {min(missing)} of schedule {schedule.name!r} did not fire")
