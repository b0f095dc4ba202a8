"""Tells when ``max_lease`` may have cost a handler's record an attempt."""

from __future__ import annotations

import math
from collections import defaultdict

from holdfast.chaos.checker.delivery.timeline import Flow, Group, Timeline
from holdfast.chaos.checker.delivery_events import Conditions, Silent, Spot
from holdfast.chaos.checker.handler_events import Called, Hooked
from holdfast.chaos.checker.view import View

#: A call this long, as a part of ``max_lease``, may seem too long to a leader whose clock runs fast.
_NEARLY = 0.8
#: A hook this long, as a part of ``max_lease``, may make a shorter call seem too long.
_SLOW_HOOK = 0.1


class Overruns:
    """Knows the long calls of a group, and the times at which its leader could not hear of a call's end."""

    def __init__(self, view: View, group: Group, conditions: Conditions | None) -> None:
        self._longest = group.sessions.max_lease
        self._publishes = view.by_value
        self._calls: dict[Spot, list[Called]] = defaultdict(list)
        for call in view.of(Called):
            for spot in call.spots if call.group == group.name else ():
                self._calls[spot].append(call)
        silences = [(each.at, each.until) for each in view.of(Silent) if each.group == group.name]
        self._stalls = [*(conditions.stalls if conditions else ()), *silences]
        # The time of ``on_assigned`` counts for the records that wait for it.
        for hook in view.of(Hooked):
            ended = math.inf if hook.ended is None else hook.ended
            is_slow = ended - hook.began > _SLOW_HOOK * self._longest
            if hook.group == group.name and hook.hook == "assigned" and is_slow:
                self._stalls.append((hook.began, ended))

    @property
    def are_known(self) -> bool:
        """Tell whether the history has the group's calls, which only handlers note."""
        return bool(self._calls)

    def may_charge(self, flow: Flow, story: Timeline, since: float, until: float) -> bool:
        """Tell whether a record's own call, or a stall, may have made its lease expire in this period."""
        if self._longest == math.inf:
            return False
        value = story.handed[0].value if story.handed else flow.log.at(story.offset)
        if publish := self._publishes.get(value or ""):
            since = max(since, publish.started)
        return any(
            began < until and since < ended + self._longest for began, ended in self._spans(flow, story)
        )

    def most_charges(self, flow: Flow, story: Timeline, since: float, until: float) -> int:
        """Return how often a record's lease may have expired between two of its deliveries to a handler.

        The first delivery's lease can expire once. A retry uses up further attempts unseen only while it
        waits behind its own hanging call, or during a stall.
        """
        if self._longest == math.inf:
            return 0
        if until - since < _NEARLY * self._longest and not self.may_charge(flow, story, since, until):
            return 0
        seconds = 0.0
        for began, ended in sorted(self._spans(flow, story)):
            seconds += max(0.0, min(ended, until) - max(began, since))
            since = max(since, ended)
        return 1 + int(seconds / self._longest)

    def _spans(self, flow: Flow, story: Timeline) -> list[tuple[float, float]]:
        """Return the periods of the stalls, and of a record's own long calls."""
        spans = list(self._stalls)
        for call in self._calls.get((flow.topic, flow.partition, story.offset), ()):
            # The halves of a batch count as one call, which began when the record was handed out.
            handed = (it.at for it in story.handed if it.client == call.client and it.at <= call.began)
            began, ended = max(handed, default=call.began), math.inf if call.ended is None else call.ended
            if ended - began >= _NEARLY * self._longest:
                spans.append((began, ended))
        return spans
