"""Calls of handlers, within one program: what its runner sees to, whatever the brokers do."""

from __future__ import annotations

import math
from collections import defaultdict

from holdfast.chaos.checker.delivery.timeline import Group
from holdfast.chaos.checker.delivery_events import Spot, Told
from holdfast.chaos.checker.handler_events import Called
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.view import View

#: Seconds by which a runner may be late to give a call up.
_LATE = 0.5
#: Seconds, less than a step of a simulation.
_AFTER = 0.0005


def check(view: View, groups: list[Group], findings: Findings) -> None:
    """Each group by itself."""
    calls: dict[str, list[Called]] = defaultdict(list)
    for call in sorted(view.of(Called), key=lambda call: call.began):
        calls[call.group].append(call)
    for group in groups:
        _beside(group, calls[group.name], findings)
        _misreported(group, calls[group.name], findings)
        if group.semantics == "at_most_once":
            _again(group, calls[group.name], findings)


def busy_until(call: Called) -> float:
    """Until when somebody certainly waited for the call; infinite: it never ended."""
    ended = math.inf if call.ended is None else call.ended
    return ended if call.given_up is None else min(ended, call.given_up)


def _queues(group: Group, call: Called) -> set[tuple[str | int | None, ...]]:
    if group.ordering == "partition":
        return {(topic, partition) for topic, partition, _ in call.spots}
    keyed = zip(call.spots, call.keys, strict=True)
    return {
        (*spot[:2], "key", key) if group.ordering == "key" and key is not None else spot
        for spot, key in keyed
    }


def _beside(group: Group, calls: list[Called], findings: Findings) -> None:
    """*calls-beside*: of a queue, nothing is in two calls of one program at once.

    Also when its records were taken away meanwhile: the call goes on, and what
    it does would pass what comes after it. One that does not end though it was
    told to is given up at last.
    """
    last: dict[tuple[str, tuple[str | int | None, ...]], Called] = {}
    for call in calls:
        for queue in sorted(_queues(group, call), key=str):
            before = last.get((call.program, queue))
            if before is not None and busy_until(before) > call.began + _AFTER:
                findings.add(
                    "calls-beside",
                    f"group {group.name}: {call.program} began {call.spots[0]} at {call.began:.3f}, while"
                    f" its call for {before.spots[0]} since {before.began:.3f} was running",
                    call.began,
                )
            last[call.program, queue] = call


def _misreported(group: Group, calls: list[Called], findings: Findings) -> None:
    """*call-misreported*: the broker is told of a record what its call ended with, and not before.

    What a stop ends is given back, with no attempt charged; nothing is told of a
    call that is at work, unless it was given up.
    """
    told: dict[tuple[str, Spot], list[Told]] = defaultdict(list)
    for flow in group.flows:
        for one in flow.told:
            told[one.client, (one.topic, one.partition, one.offset)].append(one)
    for call in calls:
        end = busy_until(call)
        if not call.said or call.ended is None:
            continue
        last = min(call.ended, math.inf if call.given_up is None else call.given_up + _LATE)
        for spot in call.spots:
            for one in told.get((call.client, spot), ()):
                if not call.began + _AFTER < one.at <= last + _AFTER:
                    continue
                if one.outcome in call.said and one.at >= end - _AFTER:
                    continue
                findings.add(
                    "call-misreported",
                    f"group {group.name}: of {spot} {call.program} told {one.outcome} at {one.at:.3f}; its"
                    f" call, from {call.began:.3f} to {call.ended:.3f}, ended with {' or '.join(call.said)}",
                    one.at,
                )


def _again(group: Group, calls: list[Called], findings: Findings) -> None:
    """*once-at-most*, of calls: what was handed out once is handled once."""
    first: dict[Spot, Called] = {}
    for call in calls:
        for spot in call.spots:
            before = first.setdefault(spot, call)
            if before is not call:
                findings.add(
                    "once-at-most",
                    f"group {group.name}: {before.program} was called with {spot} at {before.began:.3f} and"
                    f" {call.program} at {call.began:.3f}",
                    call.began,
                )
