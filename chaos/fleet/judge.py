"""Judges a fleet's run, in which no worker was killed, frozen or cut off."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import pairwise

from holdfast.chaos.checker.history import Violation
from holdfast.chaos.fleet.ledger import Ledger
from holdfast.chaos.fleet.messages import Call, Event

#: A run counts only if no event loop of the clients was this late. Brokers wait 1.5 s for a member.
LAG_SECONDS = 1.0
#: An event loop rounds its timers, so a grace can end this much too early.
_ROUNDING_SECONDS = 0.01
#: A machine that starves its processes can cause these violations. It can never lose or reorder a record.
_EFFECTS_OF_STARVATION = frozenset(
    {
        "clients-keep-up",
        "client-failed",
        "expelled-member",
        "jobs-are-running",
        "needless-election",
        "repeated-call",
    }
)
_EXPULSION = re.compile(r"expelled \d+ members? that [^;]*")


def judge(ledger: Ledger) -> list[Violation]:
    """Return all violations of a run that has ended. Their times are those of the monotonic clock."""
    return [*_starved(ledger), *_failed(ledger), *_lost(ledger), *_reordered(ledger), *_repeated(ledger)]


def judge_upgrade(ledger: Ledger, stored: Iterable[Event]) -> list[Violation]:
    """Return all violations of a run that began on the brokers of the last release.

    Args:
        stored: the records of the fleet's topics at the end.
    """
    failed, repeated = list(_failed(ledger)), list(_repeated(ledger))
    # Starved clients can time out and repeat calls. If they did neither, their lag does not spoil the run.
    starved = _starved(ledger) if failed or repeated else ()
    records = _not_stored_once(ledger, Counter(stored))
    return [*starved, *failed, *_lost(ledger), *_reordered(ledger), *repeated, *records]


def judge_elections(step: str, needed: int, terms: Collection[int]) -> list[Violation]:
    """Return a violation if more leaders were elected during a step than its fault explains.

    Args:
        terms: the step's new terms that had a leader. A split vote makes a term without one.
    """
    detail = f"the step {step} needs {needed}, but the terms {sorted(terms)} got leaders"
    return [Violation("needless-election", detail)] if len(terms) > needed else []


def judge_expulsions(node: str, log: str) -> list[Violation]:
    """Return a violation for each line in which a broker reports expelled members, as all are healthy."""
    return [Violation("expelled-member", f"{node} {words}") for words in _EXPULSION.findall(log)]


def starvation_explains(broken: Collection[str]) -> bool:
    """Tell whether the clients were starved, and starvation can cause all these kinds of violations."""
    return "clients-keep-up" in broken and _EFFECTS_OF_STARVATION.issuperset(broken)


def _starved(ledger: Ledger) -> Iterator[Violation]:
    worst = max(ledger.lags, key=lambda lag: lag.seconds, default=None)
    if worst is not None and worst.seconds >= LAG_SECONDS:
        detail = (
            f"an event loop of the clients was {worst.seconds:.1f} s late, so this run does not count; "
            "lower the rate, or use a quieter or larger machine"
        )
        yield Violation("clients-keep-up", detail, worst.at)


def _failed(ledger: Ledger) -> Iterator[Violation]:
    for failure in ledger.failures:
        yield Violation("client-failed", failure.text, failure.at)


def _lost(ledger: Ledger) -> Iterator[Violation]:
    """Report each accepted event that a group of its topic has not finished."""
    for group, event in sorted(ledger.unhandled, key=lambda each: each[1].due):
        yield Violation("lost-event", f"{group} never finished {_name(event)}", event.due)


def _not_stored_once(ledger: Ledger, copies: Counter[Event]) -> Iterator[Violation]:
    for event in ledger.events:
        if not copies[event]:
            yield Violation("missing-record", f"no record holds {_name(event)}", event.due)
    for event, count in copies.items():
        if count > 1:
            yield Violation("doubled-record", f"{count} records hold {_name(event)}", event.due)


def _reordered(ledger: Ledger) -> Iterator[Violation]:
    """Report each call that began before the previous event of its key or partition was finished.

    The order of a key is that of its publisher, so this also finds events that were stored out of order.
    """
    orderings = {group.name: group.ordering for groups in ledger.shape.readers.values() for group in groups}
    lanes: dict[tuple[str, str], list[tuple[int, list[Call]]]] = defaultdict(list)
    for (group, event), calls in ledger.calls.items():
        if orderings[group] != "none":
            lanes[group, f"key {event.key}"].append((event.number, calls))
        if orderings[group] == "partition":
            lanes[group, f"partition {calls[0].partition}"].append((calls[0].offset, calls))
    for (group, lane), entries in lanes.items():
        for (_, earlier), (_, later) in pairwise(sorted(entries, key=lambda entry: entry[0])):
            first = min(later, key=lambda call: call.began)
            if not any(call.outcome == "done" and call.ended <= first.began for call in earlier):
                detail = (
                    f"in {lane} of {group}, {first.worker} began {_name(first.event)} "
                    f"before {_name(earlier[0].event)} was finished"
                )
                yield Violation("reordered-event", detail, first.began)


def repeats(ledger: Ledger) -> Iterator[tuple[Call, Call]]:
    """Yield each call that was followed by another for the same event without cause, and that other call."""
    for calls in ledger.calls.values():
        for earlier, later in pairwise(sorted(calls, key=lambda call: call.began)):
            if not _may_repeat(earlier, later, ledger.deadlines):
                yield earlier, later


def _may_repeat(earlier: Call, later: Call, deadlines: Mapping[str, float]) -> bool:
    """Tell whether the earlier call had failed, or had outlasted the grace of its stopping worker."""
    if earlier.outcome == "failed" and earlier.ended <= later.began:
        return True
    deadline = deadlines.get(earlier.worker)
    return deadline is not None and deadline - _ROUNDING_SECONDS <= min(earlier.ended, later.began)


def _repeated(ledger: Ledger) -> Iterator[Violation]:
    for earlier, later in repeats(ledger):
        gap = later.began - earlier.ended
        state = "still ran" if gap < 0 else f"was {earlier.outcome} {gap:.2f} s before"
        detail = (
            f"in {later.group}, {later.worker} began {_name(later.event)} again, "
            f"although the call of {earlier.worker} {state}"
        )
        yield Violation("repeated-call", detail, later.began)


def _name(event: Event) -> str:
    return f"{'job' if event.job_seconds else 'event'} {event.number} of key {event.key} in {event.topic}"
