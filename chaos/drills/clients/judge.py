"""Judges a history, and names the likely mistake behind each property that does not hold."""

from __future__ import annotations

import signal
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from holdfast.chaos.drills.clients.history import History, Record, Step

#: The group's ack timeout in the steps without faults. It is the shortest that brokers allow.
LEASE_SECONDS = 5.0
#: Two copies print into two pipes, so the drill may read their lines in the wrong order by this much.
_SKEW_SECONDS = 0.25
#: After its shutdown hooks, the JVM exits with 128 + SIGTERM. Other runtimes raise the signal again.
_CLEAN_EXITS = (0, 128 + signal.SIGTERM, -signal.SIGTERM)


@dataclass(frozen=True, slots=True)
class Verdict:
    """Says what the drill saw of one property. The property holds if there is no ``mistake``."""

    name: str
    seen: str
    mistake: str = ""

    def __str__(self) -> str:
        if self.mistake:
            return f"FAILED  {self.name}: {self.seen}. Likely mistake: {self.mistake}."
        return f"ok      {self.name}: {self.seen}"


def judge(history: History, max_pause: float) -> list[Verdict]:
    """Return one verdict for each property."""
    checks = {
        "nothing lost": _lost(history),
        "nothing stored twice": _stored_twice(history),
        "order": _order(history),
        "attempts": _attempts(history),
        "longest pause": _pause(history, max_pause),
        "clean stop": _stop(history),
    }
    if history.to_replay is not None:
        checks["named replay"] = _replay(history, history.to_replay)
    return [Verdict(name, *found) for name, found in checks.items()]


def _lost(history: History) -> tuple[str, str]:
    records, stored = history.records.values(), set(history.stored)
    if missing := [each for each in records if (each.key, each.value) not in stored]:
        return (
            f"the topic lacks {_name(missing)}",
            "the program ignores a failed Publish, or drops the key. Repeat the call until it succeeds",
        )
    if unfinished := [each for each in records if each.finished is None]:
        return (
            f"no handler finished {_name(unfinished)}",
            "the program acks a record before its handler has succeeded. Ack afterwards, and nack a failure",
        )
    return f"all {len(records)} records were stored and handled", ""


def _stored_twice(history: History) -> tuple[str, str]:
    copies = Counter(value for _, value in history.stored)
    if doubled := [each for each in history.records.values() if copies[each.value] > 1]:
        return (
            f"the topic has several copies of {_name(doubled)}",
            "a repeated Publish has no idempotency key, or a new one. Send the same key in each attempt",
        )
    return f"the topic has {len(history.stored)} records", ""


def _order(history: History) -> tuple[str, str]:
    places = {value: place for place, (_, value) in reversed(list(enumerate(history.stored)))}
    latest: dict[str, Record] = {}
    for record in (each for each in history.records.values() if each.value in places):
        before, latest[record.key] = latest.get(record.key), record
        if before is None:
            continue
        if places[record.value] < places[before.value]:
            return (
                f"the topic has {_name([record])} before {before.value} of the same key",
                "the program publishes a key's records at once. Wait for each answer before the next Publish",
            )
        if _overtook(record, before):
            return (
                f"a handler began {_name([record])} before {before.value} of the same key was finished",
                "the program acks a record before its handler has ended, or runs a key's records at once",
            )
    return f"the records of {len(latest)} keys were stored and handled in order", ""


def _overtook(record: Record, before: Record) -> bool:
    """Tell whether a record began too early. A predecessor that never finished counts as lost instead."""
    if not record.runs or before.finished is None:
        return False
    first = record.runs[0]
    is_one_pipe = all(run.copy == first.copy for run in before.runs)
    return first.started + (0 if is_one_pipe else _SKEW_SECONDS) < before.finished


def _attempts(history: History) -> tuple[str, str]:
    records = history.records.values()
    for record in (each for each in records if not each.step.is_fault and each.step is not Step.STOP):
        seen, expected = [run.attempts for run in record.runs], list(range(record.failures + 1))
        if seen != expected:
            if len(seen) < len(expected):
                mistake = "the program acks a record that it has not handled, or whose handler failed"
            elif record.step is Step.OUTLAST_LEASE:
                mistake = "the program does not extend its leases. Send extensions within ack_timeout_ms"
            else:
                mistake = "the program drops outcomes, or takes records that it does not handle"
            return f"{_name([record])} ran with the attempts {seen} instead of {expected}", mistake
        if record.failures and record.runs[1].started - record.runs[0].started > 0.9 * LEASE_SECONDS:
            return (
                f"{_name([record])} came again only when its lease had expired",
                "the program does not nack a record whose handler failed",
            )
    repeated = sum(len(each.runs) > 1 for each in records if each.step.is_fault)
    return f"exact without faults; records that ran again during faults: {repeated}", ""


def _replay(history: History, covered: list[str]) -> tuple[str, str]:
    records = history.records
    if missing := [records[value] for value in covered if value not in history.replayed]:
        return (
            f"the program did not report {_name(missing)} as replayed",
            "the program acks replayed records without handling them, or ignores the response's field replay",
        )
    if live := [records[value] for value in history.replayed if value not in covered]:
        return (
            f"the program reported the live {_name(live)} as replayed",
            "the program keeps the field replay of an earlier response",
        )
    latest: dict[str, int] = {}
    for value in dict.fromkeys(history.replayed):
        record, place = records[value], covered.index(value)
        if place < latest.get(record.key, 0):
            return (
                f"{_name([record])} was replayed after a later record of the same key",
                "the program acks a replayed record before its handler has ended",
            )
        latest[record.key] = place
    return f"all {len(covered)} records were replayed in order", ""


def _pause(history: History, limit: float) -> tuple[str, str]:
    seconds, work, step = max(pauses(history), key=lambda pause: pause[0], default=(0.0, "", Step.START))
    seen = f"{seconds:.1f} s in {work}, while the drill {step.value} (limit {limit:g} s)"
    if seconds <= limit:
        return seen, ""
    if step in (Step.FREEZE_FOLLOWER, Step.FREEZE_LEADER):
        return seen, "calls wait for a frozen broker. Give each attempt a deadline, then use a new connection"
    if (step, work) == (Step.LOSE_ANSWERS, "consuming"):
        return seen, "a repeated Receive has no request_id, or a new one. Send the same id in each attempt"
    return seen, "the program waits too long before it retries"


def pauses(history: History, now: float | None = None) -> Iterator[tuple[float, str, Step]]:
    """Yield how long each record of the faults waited while the program got no work of that kind done.

    Args:
        now: count the records that still wait, too.
    """
    records = history.records.values()
    publishes = [each.published for each in records if each.published is not None]
    starts = [run.started for each in records for run in each.runs]
    for record in (each for each in records if each.step.is_fault):
        started = record.runs[0].started if record.runs else now
        for work, begin, end, progress in (
            ("publishing", record.given, record.published or now, publishes),
            ("consuming", record.published, started, starts),
        ):
            if begin is not None and end is not None:
                moments = [begin, *sorted(at for at in progress if begin < at < end), end]
                yield max(later - earlier for earlier, later in pairwise(moments)), work, record.step


def _stop(history: History) -> tuple[str, str]:
    records = [each for each in history.records.values() if each.step is Step.STOP]
    if history.exit_status is None:
        return "the program did not end after SIGTERM", "the program, or a wrapper of it, ignores the signal"
    if again := [each for each in records if [run.attempts for run in each.runs] not in ([], [0])]:
        return (
            f"{_name(again)} ran again or was charged an attempt",
            "the program exits before it has finished its records and sent their outcomes with Settle",
        )
    if history.exit_status not in _CLEAN_EXITS:
        return f"the exit status was {history.exit_status}", "the program treats its own stop as an error"
    return "no record ran again, and no attempt was charged", ""


def _name(records: list[Record]) -> str:
    more = f" and {len(records) - 1} more" if len(records) > 1 else ""
    return f"record {records[0].value} (given while the drill {records[0].step.value}){more}"
