"""Hooks: what a program keeps of a partition lives between ``on_assigned`` and ``on_revoked``."""

from __future__ import annotations

import math
from collections import defaultdict
from itertools import pairwise
from typing import NamedTuple

from holdfast.chaos.checker.delivery.calls import busy_until
from holdfast.chaos.checker.delivery.sessions import SLACK, Session
from holdfast.chaos.checker.delivery.timeline import Flow, Group
from holdfast.chaos.checker.delivery_events import Silent
from holdfast.chaos.checker.handler_events import Called, Hooked
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.view import View

#: Seconds by which a program may have been asked later than its broker thinks, without a silence that shows.
_UNHEARD = 2.5
#: Seconds a runner may be late to see that a partition's time is over.
_SWEEP = 0.2
#: Seconds, less than a step of a simulation.
_AFTER = 0.0005

_PartitionId = tuple[str, int]


class Ownership(NamedTuple):
    """One program with one partition.

    Attributes:
        came: its ``on_assigned`` that succeeded.
        went: its ``on_revoked``; None: it was not called.
    """

    came: Hooked
    went: Hooked | None

    @property
    def over(self) -> float:
        """When what was kept had been put away; infinite: never."""
        return math.inf if self.went is None or self.went.ended is None else self.went.ended


def check(view: View, groups: list[Group], findings: Findings) -> None:
    """Each group by itself."""
    hooks: dict[str, list[Hooked]] = defaultdict(list)
    for hook in sorted(view.of(Hooked), key=lambda hook: hook.began):
        hooks[hook.group].append(hook)
    calls: dict[str, list[Called]] = defaultdict(list)
    for call in view.of(Called):
        calls[call.group].append(call)
    for group in groups:
        if hooks[group.name]:
            _Judge(group, hooks[group.name], calls[group.name], view.of(Silent), findings).judge()


class _Judge:
    def __init__(
        self,
        group: Group,
        hooks: list[Hooked],
        calls: list[Called],
        silences: list[Silent],
        findings: Findings,
    ) -> None:
        self._group = group
        self._findings = findings
        self._hooks: dict[_PartitionId, list[Hooked]] = defaultdict(list)
        for hook in hooks:
            self._hooks[hook.topic, hook.partition].append(hook)
        self._calls = calls
        # Program -> its streams.
        self._sessions: dict[str, list[Session]] = defaultdict(list)
        for session in group.sessions.by_name.values():
            self._sessions[session.name.rpartition(".")[0]].append(session)
        for sessions in self._sessions.values():
            sessions.sort(key=lambda session: session.started)
        # Also those in which no lease ends: what is asked of a program is not heard, either.
        self._silences: dict[str, list[Silent]] = defaultdict(list)
        for silence in silences:
            if silence.group == group.name:
                self._silences[silence.session.rpartition(".")[0]].append(silence)

    def judge(self) -> None:
        for place, hooks in self._hooks.items():
            programs = dict.fromkeys(hook.program for hook in hooks)
            ownerships = []
            for program in programs:
                mine = [hook for hook in hooks if hook.program == program]
                found = self._ownerships(place, mine)
                self._around(place, program, found)
                ownerships += found
            # At most once: what was settled for a member comes to it also when it has let go.
            if self._group.ordering == "partition" and self._group.semantics != "at_most_once":
                ownerships.sort(key=lambda ownership: ownership.came.began)
                self._apart(place, hooks, ownerships)
                for flow in self._group.flows:
                    if (flow.topic, flow.partition) == place:
                        self._state(flow, ownerships)

    def _add(self, promise: str, place: _PartitionId, what: str, at: float) -> None:
        self._findings.add(promise, f"group {self._group.name} at {place[0]}/{place[1]}: {what}", at)

    # -- within one program --------------------------------------------------------------------

    def _ownerships(self, place: _PartitionId, hooks: list[Hooked]) -> list[Ownership]:
        """*hooks-around*, first part: hooks of one program come in pairs, one after another."""
        found: list[Ownership] = []
        came: Hooked | None = None
        for before, after in pairwise([None, *hooks]):
            assert after is not None
            busy = before is not None and (before.ended is None or before.ended > after.began + _AFTER)
            if busy or (after.hook == "revoked") == (came is None):
                self._add(
                    "hooks-around",
                    place,
                    f"{after.program} called on_{after.hook} at {after.began:.3f}"
                    + (" while another hook was running" if busy else " without its counterpart before"),
                    after.began,
                )
            if after.hook == "revoked":
                if came is not None:
                    found.append(Ownership(came, after))
                came = None
            elif not after.failed and after.ended is not None:
                if came is not None:
                    found.append(Ownership(came, None))
                came = after
        if came is not None:
            found.append(Ownership(came, None))
        return found

    def _around(self, place: _PartitionId, program: str, ownerships: list[Ownership]) -> None:
        """*hooks-around*: nothing of a partition is handled but between its two hooks.

        One that has to go at last goes with its calls under way; so does one that
        was taken away, for what is lost does not count.
        """
        for call in self._calls:
            if call.program != program or place not in [spot[:2] for spot in call.spots]:
                continue
            ownership = next((t for t in reversed(ownerships) if _begun(t) <= call.began + _AFTER), None)
            went = None if ownership is None else ownership.went
            if ownership is None or (went is not None and went.began < call.began - _AFTER):
                self._add(
                    "hooks-around",
                    place,
                    f"{program} began with {call.spots[0]} at {call.began:.3f}, where its hook had not opened"
                    " the partition",
                    call.began,
                )
            elif went is not None and busy_until(call) > went.began + _AFTER and not self._hurried(ownership):
                self._add(
                    "hooks-around",
                    place,
                    f"{program} called on_revoked at {went.began:.3f}, and its call for {call.spots[0]} since"
                    f" {call.began:.3f} was running",
                    went.began,
                )

    def _hurried(self, ownership: Ownership) -> bool:
        """Could the partition not wait for what was at work?"""
        went = ownership.went
        assert went is not None
        if went.asked is not None and went.began >= went.asked + went.within - _SWEEP:
            return True
        if (
            self._group.semantics == "at_most_once"
            and went.asked is not None
            and ownership.came.began >= went.asked
        ):
            return True  # it had let go, and a record came that was settled for it before
        return self._cut_off(ownership, went.began)

    def _called(self, place: _PartitionId, ownership: Ownership, by: float) -> set[int]:
        """The records of an ownership that its handler was called with."""
        return {
            spot[2]
            for call in self._calls
            if call.program == ownership.came.program and _begun(ownership) - _AFTER <= call.began <= by
            for spot in call.spots
            if spot[:2] == place
        }

    # -- from one to the next --------------------------------------------------------------------

    def _cut_off(self, ownership: Ownership, by: float) -> bool:
        """May the brokers have taken the partition away without asking?"""
        mine, since = self._sessions[ownership.came.program], ownership.came.since
        there = [session for session in mine if session.started <= since]
        if not there or there[-1].lost <= by + SLACK or any(since < one.started <= by for one in mine):
            return True
        return any(
            silence.at <= by and since <= silence.until + SLACK
            for silence in self._silences[ownership.came.program]
        )

    def _late(self, ownership: Ownership, at: float) -> bool:
        """Was the time for letting go over then?"""
        asked = None if ownership.went is None else ownership.went.asked
        within = 0.0 if ownership.went is None else ownership.went.within
        return asked is not None and at >= asked + within - _UNHEARD - SLACK

    def _apart(self, place: _PartitionId, hooks: list[Hooked], ownerships: list[Ownership]) -> None:
        """*hooks-apart*: who gets a partition begins when whoever had it has put away what it kept.

        Unless that one was cut off, or took too long.
        """
        for ownership in ownerships:
            came = ownership.came
            for hook in hooks:
                if hook.hook != "assigned" or hook.program == came.program:
                    continue
                # Who had it earlier, and has slept since, does not know yet.
                if not came.began < hook.began < ownership.over - _AFTER or hook.since < came.since:
                    continue
                if self._cut_off(ownership, hook.began) or self._late(ownership, hook.began):
                    continue
                until = f"until {ownership.over:.3f}" if ownership.over < math.inf else "still"
                self._add(
                    "hooks-apart",
                    place,
                    f"{hook.program} called on_assigned at {hook.began:.3f}; {came.program} has had it since"
                    f" {came.began:.3f}, {until}",
                    hook.began,
                )

    def _state(self, flow: Flow, ownerships: list[Ownership]) -> None:
        """*hook-state*: what was acknowledged between the hooks is what ``on_revoked`` put away, and settled.

        Else whoever takes over counts a record twice, or never.
        """
        place = flow.topic, flow.partition
        for ownership in ownerships:
            came, went = ownership.came, ownership.went
            if went is None or went.ended is None or went.failed:
                continue
            # What was said of calls before it, and is said again in a later session, is not of this time.
            called = self._called(place, ownership, went.began)
            acked = called & {
                told.offset
                for told in flow.told
                if told.client == came.client
                and told.outcome == "ack"
                and came.began <= told.at <= went.began + _AFTER
            }
            missing = sorted(acked - set(went.kept))
            if missing:
                self._add(
                    "hook-state",
                    place,
                    f"{came.program} acknowledged offset {missing[0]}, and its on_revoked at {went.began:.3f}"
                    " does not know it",
                    went.began,
                )
            if went.asked is None or self._late(ownership, went.ended):
                continue  # it left, and what it said may not have been durable in time
            after = next((t.came.began for t in ownerships if t.came.began > went.ended), math.inf)
            for handed in flow.handed:
                if handed.came < after or handed.client == came.client or handed.offset not in acked:
                    continue
                if not (flow.group.doubtful(handed) or self._cut_off(ownership, handed.came)):
                    self._add(
                        "hook-state",
                        place,
                        f"offset {handed.offset}, which {came.program} had handled and put away at"
                        f" {went.ended:.3f}, came to session {handed.session}",
                        handed.came,
                    )


def _begun(ownership: Ownership) -> float:
    assert ownership.came.ended is not None
    return ownership.came.ended
