"""Calls of Receive that are repeated, because their answers were lost."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import pairwise

from holdfast.chaos.checker.delivery.sessions import SLACK, Reigns
from holdfast.chaos.checker.delivery.timeline import Group
from holdfast.chaos.checker.delivery_events import GroupDeleted, Received, Sought, Spot
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.view import View

#: The share of an ack timeout that has passed at least when it is over by the fastest clock.
_FAST = 0.9


def check(view: View, groups: Iterable[Group], late: float, findings: Findings) -> None:
    """Judge *answer-changed*: two answers under one request id have the same records.

    Only while the leases of the first answer last under one leader, and in groups that were neither sought
    nor deleted. Records that anybody has said something of meanwhile, or that retention removed, may be left
    out.
    """
    answers: dict[tuple[str, str], list[Received]] = defaultdict(list)
    for event in view.of(Received):
        answers[event.group, event.request].append(event)
    repeated = [events for events in answers.values() if len(events) > 1]
    if not repeated:
        return
    reigns = Reigns(view, late)
    moved = {event.group for event in view.of(Sought)} | {event.group for event in view.of(GroupDeleted)}
    known = {group.name: group for group in groups if group.name not in moved}
    for events in repeated:
        group = known.get(events[0].group)
        if group is None:
            continue
        lease = min(each.ack_timeout_ms for each in group.definitions) / 1_000
        for first, second in pairwise(sorted(events, key=lambda event: event.at)):
            led = min(reigns.over(first.started, ""), reigns.deposed(first.term))
            lasts = min(first.started + _FAST * lease - SLACK, led)
            if first.records and second.at < lasts and second.term in (0, first.term):
                _compare(view, group, first, second, findings)


def _compare(view: View, group: Group, first: Received, second: Received, findings: Findings) -> None:
    more = set(second.records) - set(first.records)
    left_out = set(first.records) - set(second.records)
    less = {spot for spot in left_out if not _may_be_done(view, group, spot, second.at)}
    # When nothing is left of the first answer, the call is a new one.
    if less or (more and left_out != set(first.records)):
        findings.add(
            "answer-changed",
            f"group {group.name}: request {first.request!r} was given {first.records} at {first.at:.3f}"
            f" and {second.records} at {second.at:.3f}",
            second.at,
        )


def _may_be_done(view: View, group: Group, spot: Spot, at: float) -> bool:
    """Tell whether somebody may have settled a record by then, or retention may have removed it."""
    topic, partition, offset = spot
    if topic in view.cut or offset < view.log((topic, partition)).start:
        return True
    stories = [flow.stories.get(offset) for flow in group.flows if (flow.topic, flow.partition) == spot[:2]]
    return any(told.at <= at for story in stories if story for told in (*story.told, *story.refused))
