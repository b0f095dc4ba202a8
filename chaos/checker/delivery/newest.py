"""*order-ends-old*: a record never comes again after a later one of its queue, unless the later ones follow.

So the last call for a key or a partition is for its newest record.
"""

from __future__ import annotations

import math
from collections import defaultdict

from holdfast.chaos.checker.delivery.timeline import Flow, Group, Timeline
from holdfast.chaos.checker.delivery_events import Handed
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.view import View


def check(view: View, group: Group, findings: Findings) -> None:
    """Judge each key or partition of an ordered group."""
    if group.ordering == "none" or group.semantics == "at_most_once":
        return
    for flow in group.flows:
        queues: dict[str, list[Handed]] = defaultdict(list)
        for handed in sorted(flow.handed, key=lambda handed: (handed.at, handed.offset)):
            queue = flow.key(view, handed.offset) if group.ordering == "key" else ""
            if queue is not None and handed.offset >= flow.start:
                queues[queue].append(handed)
        for calls in queues.values():
            _judge_queue(flow, calls, findings)


def _judge_queue(flow: Flow, calls: list[Handed], findings: Findings) -> None:
    """Report a record whose last call is followed by a call for an earlier record."""
    seen: set[int] = set()
    earliest: Handed | None = None
    for handed in reversed(calls):
        is_passed = earliest is not None and earliest.offset < handed.offset and handed.offset not in seen
        if earliest is not None and is_passed and _is_over(flow, handed, earliest):
            findings.add(
                "order-ends-old",
                f"{flow.where}: session {earliest.session} began offset {earliest.offset} at"
                f" {earliest.at:.3f}, after session {handed.session} had begun offset {handed.offset} at"
                f" {handed.at:.3f}, which did not come again",
                earliest.at,
            )
            return
        seen.add(handed.offset)
        if (earliest is None or handed.offset < earliest.offset) and not _was_cut_off(flow, handed):
            earliest = handed


def _was_cut_off(flow: Flow, handed: Handed) -> bool:
    """Tell whether a call began when its member may have lost the record already."""
    return flow.group.doubtful(handed) or flow.held_until(handed, math.inf) < handed.at


def _is_over(flow: Flow, later: Handed, earlier: Handed) -> bool:
    """Tell whether the later record was acknowledged and stayed settled, and no exception applies."""
    story = flow.stories[later.offset]
    if later.offset in flow.unsure or story.dead or flow.stories[earlier.offset].restored:
        return False
    # If one transaction named both records, only another transaction of the member can have split them.
    is_split = not set(story.used).isdisjoint(flow.stories[earlier.offset].used)
    is_first = _first_settled(story) < _first_settled(flow.stories[earlier.offset])
    if (
        is_first or is_split or _went_on(flow.stories[earlier.offset], story)
    ) and flow.group.ordering == "partition":
        return False  # A member may settle the records of its partition out of order.
    acks = [told for told in story.told if told.outcome == "ack" and told.confirmed is not None]
    is_settled = any(rest.floor > later.offset for rest in flow.rest) and not flow.discards
    return bool(acks) or is_settled


def _went_on(earlier: Timeline, later: Timeline) -> bool:
    """Tell whether a member committed a later record after an error had left an earlier one open."""
    return any(
        failed.client == commit.client and failed.left_open <= commit.started
        for failed in earlier.transactions
        if failed.left_open is not None
        for commit in later.consumed
    )


def _first_settled(story: Timeline) -> float:
    """Return when a member first tried to settle a record, by an ack or by a transaction."""
    acks = [told.at for told in (*story.told, *story.refused) if told.outcome == "ack"]
    return min([*acks, *(at for _, at in story.used)], default=math.inf)
