"""Judges which records pay for the death or the silence of a member, or for a handler's long call."""

from __future__ import annotations

import math
from collections import defaultdict
from itertools import groupby, pairwise
from typing import NamedTuple

from holdfast.chaos.checker.delivery.order import let_go
from holdfast.chaos.checker.delivery.overruns import Overruns
from holdfast.chaos.checker.delivery.retries import RELEASES
from holdfast.chaos.checker.delivery.timeline import Flow, Group, Timeline
from holdfast.chaos.checker.delivery_events import Conditions, Handed, Unanswered
from holdfast.chaos.checker.handler_events import Killed
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.view import View

#: The search for a killing record takes a crash for each such factor in the records that run at once.
_NARROWING = 4


class _Loss(NamedTuple):
    """Describes a death or a silence for which one record may be charged.

    Attributes:
        only: the one record that the member is known to have held, or None if none is known.
    """

    at: float
    only: Timeline | None


def check(view: View, group: Group, conditions: Conditions | None, findings: Findings) -> None:
    """Judge each record of a group, unless a seek ends its leases, or ``max_lease`` ends unknown calls."""
    if conditions is None or not conditions.judges_blame:
        return
    overruns = Overruns(view, group, conditions)
    if group.sessions.bounded and not overruns.are_known:
        return
    losses = _losses(group)
    kills = [kill for kill in view.of(Killed) if kill.group == group.name]
    if group.attempts and not any(flow.sought for flow in group.flows):
        _judge_crashes(group, kills, findings)
    _judge_pauses(view, group, conditions, findings)
    for flow in group.flows:
        if not flow.sought:
            for story in flow.stories.values():
                _judge_charges(flow, story, losses, overruns, findings)


def _losses(group: Group) -> list[_Loss]:
    """Return the deaths and silences, except those of members that certainly held several records."""
    begun: dict[str, list[tuple[Flow, Handed]]] = defaultdict(list)
    for flow in group.flows:
        for handed in flow.handed:
            begun[handed.session].append((flow, handed))
    # A call of Receive has a session for each record, so the sessions that end together are one member.
    held: dict[tuple[str, float], set[Timeline]] = defaultdict(set)
    for name, session in group.sessions.by_name.items():
        spans = list(session.silences)
        if session.lost < math.inf and not (session.orderly and session.lost == session.over):
            spans.append((session.lost, math.inf))
        for at, until in spans:
            held[session.client, at] |= {
                flow.stories[handed.offset] for flow, handed in begun[name] if _holds(flow, handed, at, until)
            }
    return [_Loss(at, next(iter(stories), None)) for (_, at), stories in held.items() if len(stories) <= 1]


def _holds(flow: Flow, handed: Handed, at: float, until: float) -> bool:
    """Tell whether a record was certainly leased at ``at``, and had no outcome before ``until``."""
    by_partition = flow.group.ordering == "partition"
    if flow.sought or handed.came > at or flow.group.doubtful(handed):
        return False
    done = flow.stories[handed.offset].done(handed)
    if done < until or flow.held_until(handed, done) < at:
        return False
    return not (by_partition and let_go(flow, handed, until))


def _judge_charges(
    flow: Flow, story: Timeline, losses: list[_Loss], overruns: Overruns, findings: Findings
) -> None:
    """Judge *blame-unproven*: a record loses an attempt only by its own failure, or if it was held alone."""
    sessions = flow.group.sessions
    counts = [(-math.inf, 0)]
    counts += [(each.came, each.attempt - 1) for each in story.handed if not flow.group.doubtful(each)]
    counts += [(math.inf, letter.attempts) for letter in story.dead[:1]]
    releases = sum(told.outcome == "release" for told in story.told)
    for (since, before), (until, after) in pairwise(counts):
        if after <= before or overruns.may_charge(flow, story, since, until):
            continue
        failed = sum(told.outcome in ("nack", "reject") and since <= told.at <= until for told in story.told)
        alone = sum(
            loss.only in (None, story) and since - sessions.noticed_within < loss.at < until
            for loss in losses
        )
        if after - before > failed + alone + releases // RELEASES:
            became = "it became a dead letter" if until == math.inf else f"it came at {until:.3f}"
            findings.add(
                "blame-unproven",
                f"{flow.where}: offset {story.offset} was charged {after - before} more attempts before"
                f" {became}; it failed {failed} times, and {alone} lost members may have held it alone",
            )


def _search_losses(at_once: int) -> int:
    """Return after how many losses a record runs alone in a process that has one handler."""
    losses = 2
    while (at_once := math.ceil(at_once / _NARROWING)) > 1:
        losses += 1
    return losses


def _judge_pauses(view: View, group: Group, conditions: Conditions, findings: Findings) -> None:
    """Judge *alone-too-early*: a process pauses for a record only after the losses of a whole search.

    The history does not show prefetched records, so each loss in the group counts for every record. It also
    does not show how many losses a silence was, so the check ends at the first one that a session survives.
    """
    until = math.inf
    sessions = group.sessions.by_name.values()
    # The first streams are refused, because the group does not exist yet.
    opened = min((session.at for session in sessions), default=math.inf)
    losses = [each.started for each in view.of(Unanswered) if each.group == group.name and each.at > opened]
    for session in sessions:
        until = min([until, *(at for at, end in session.silences if end <= session.lost)])
        if session.silences or not (session.orderly and session.lost == session.over):
            losses.append(min([session.lost, *(at for at, _ in session.silences)]))
    for flow in group.flows:
        for handed in flow.handed:
            if not handed.instead_of or handed.attempt > 1 or handed.came >= until:
                continue
            needed = _search_losses(handed.instead_of)
            if (lost := sum(at <= handed.came for at in losses)) < needed:
                text = f"offset {handed.offset} ran alone after {lost} losses; the search takes {needed}"
                findings.add("alone-too-early", f"{flow.where}: {text}", handed.at)


def _judge_crashes(group: Group, kills: list[Killed], findings: Findings) -> None:
    """Judge *killer-unstopped*: a record kills a bounded number of members in a row.

    Only the crashes under one leader count, because a crash that takes the leader along leaves no trace.
    A loss with another cause may begin the search again, at once or when its suspects have succeeded.
    """
    flows = {(flow.topic, flow.partition): flow for flow in group.flows}
    losses: list[tuple[float, Killed | None, float]] = []
    fatal: set[str] = set()
    for kill in kills:
        story = flow.stories.get(kill.spot[2]) if (flow := flows.get(kill.spot[:2])) else None
        calls = [each for each in story.handed if each.client == kill.client] if story else []
        handed = next((each for each in reversed(calls) if each.at <= kill.at), None)
        if handed is not None and not group.doubtful(handed) and kill.at < group.session(handed).deposed:
            losses.append((kill.at, kill, group.session(handed).deposed))
            fatal.add(handed.session)
    for name, session in group.sessions.by_name.items():
        ends = [] if session.orderly or name in fatal else [session.lost]
        losses += [(at, None, 0.0) for at in (*ends, *(at for at, _ in session.silences))]
    losses.sort(key=lambda loss: loss[0])
    most = group.attempts + _search_losses(max((kill.at_once for kill in kills), default=1))
    for (spot, _), row in groupby(losses, lambda loss: (loss[1] and loss[1].spot, loss[2])):
        times = [at for at, _, _ in row]
        allowed = most if times[0] == losses[0][0] else 2 * most - group.attempts
        if spot and len(times) > allowed:
            text = f"{spot[0]}[{spot[1]}]: offset {spot[2]} has killed {len(times)} members in a row"
            findings.add(
                "killer-unstopped", f"group {group.name} {text}; {allowed} are allowed", times[allowed]
            )
