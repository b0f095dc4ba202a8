"""Members' streams: when each was one for certain, and how long a record was in its hands.

A leader that has been deposed does not know it yet: what it still hands out is
nobody's lease, and none of it can be settled. So the end of certainty of a
session is that of its leader's reign, of its own stream, or the beginning of a
newer one of the same member, whichever came first.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from itertools import pairwise

from holdfast.chaos.checker.delivery_events import (
    Conditions,
    Handed,
    Joined,
    SessionOver,
    Silent,
    Spot,
    Told,
    Unanswered,
)
from holdfast.chaos.checker.view import View

#: Seconds by which the clients' moments may lie beside the brokers'.
SLACK = 0.25


class Reigns:
    """Changes of leader, as far as they were seen."""

    def __init__(self, view: View, late: float) -> None:
        self._late = late
        self._at: list[float] = []
        self._nodes: list[str] = []
        self._terms: list[int] = []
        term = -1
        for leader in sorted(view.leaders, key=lambda leader: leader.at):
            if leader.term > term:
                term = leader.term
                self._at.append(leader.at)
                self._nodes.append(leader.node)
                self._terms.append(term)

    def over(self, since: float, node: str) -> float:
        """When a leader that served at ``since`` may have been deposed; infinite: it never was."""
        place = bisect_right(self._at, since)
        if place < len(self._at) and node and node == self._nodes[place]:
            # Seen late: it is this very reign that began then.
            place += self._at[place] - self._late <= since
        return self._at[place] - self._late if place < len(self._at) else math.inf

    def deposed(self, term: int) -> float:
        """When the leader of a term may have been deposed; infinite: never, or the term is not known."""
        place = bisect_right(self._terms, term) if term else len(self._at)
        return self._at[place] - self._late if place < len(self._at) else math.inf

    def number(self, since: float) -> int:
        """Which reign a moment lies in."""
        return bisect_right(self._at, since)


class Session:
    """One stream of a member.

    Attributes:
        reign: in which it began.
        term: of the leader that served it, where known.
        over: when it may have been over for the brokers; infinite: never.
        orderly: it was ended by its member, with nothing left.
        lost: it is over, or a leader or a newer session has replaced it, from then on.
        silences: (from, until) in which its leases may have ended.
        deposed: when its leader may have been deposed; infinite: never.
        held: what it claimed from the client's session before.
        refused: the claims that the leader did not grant.
        following: the client's next session.
        is_call: it is the lease of a call of ``Receive``, and no stream.
    """

    __slots__ = (
        "at",
        "client",
        "deposed",
        "following",
        "held",
        "is_call",
        "lost",
        "member",
        "name",
        "orderly",
        "over",
        "refused",
        "reign",
        "silences",
        "started",
        "term",
    )

    def __init__(self, client: str, name: str, started: float) -> None:
        self.client = client
        self.name = name
        self.member = ""
        self.started = self.at = started
        self.held: frozenset[Spot] = frozenset()
        self.refused: frozenset[Spot] = frozenset()
        self.over = self.lost = self.deposed = math.inf
        self.orderly = self.is_call = False
        self.reign = 0
        self.term = 0
        self.silences: list[tuple[float, float]] = []
        self.following: Session | None = None

    def doubtful(self, came: float) -> bool:
        """May what came then have been sent by somebody who had no say any more?"""
        if self.lost <= came:
            return True
        return any(begin <= came <= until + SLACK for begin, until in self.silences)

    def sent(self, came: float) -> float:
        """When what came then may have been handed out, at the earliest: a frozen client finds it later."""
        within = (begin for begin, until in self.silences if begin <= came <= until + SLACK)
        return min(within, default=came)


class Sessions:
    """All sessions of one group.

    Attributes:
        losses: when a member may have been charged for what it held, ascending: its stream
            broke, or it was not heard.
    """

    def __init__(self, rejoin: float, ack_timeout: float, handover: float, max_lease: float) -> None:
        """All in seconds; ``max_lease`` infinite: no bound."""
        self._rejoin = rejoin
        self._ack_timeout = ack_timeout
        self._handover = handover
        self.max_lease = max_lease
        self._claims: list[Joined | Unanswered] = []
        self.by_name: dict[str, Session] = {}
        self.losses: list[float] = []
        self.conditions: Conditions | None = None

    def joined(self, event: Joined) -> None:
        one = self.by_name[event.session] = Session(event.client, event.session, event.started)
        one.at, one.member, one.held = event.at, event.member, frozenset(event.held)
        one.refused = frozenset(event.refused)
        self.claimed(event)

    def claimed(self, event: Joined | Unanswered) -> None:
        """Note the records that a stream claimed."""
        if event.held:
            self._claims.append(event)

    def seen(self, event: Handed | Told) -> Session:
        """The session of an event; one whose beginning was not noted begins with its first."""
        one = self.by_name.get(event.session)
        if one is None:
            began = event.at
            if isinstance(event, Handed):
                began = event.came if event.asked is None else event.asked
            one = self.by_name[event.session] = Session(event.client, event.session, began)
            if isinstance(event, Handed):
                one.term, one.is_call = event.term, event.asked is not None
        return one

    def close(
        self, reigns: Reigns, joins: list[Joined], ends: list[SessionOver], silent: list[Silent]
    ) -> None:
        """Once all are known: when each was over, and what followed."""
        nodes = {event.session: event.node for event in joins}
        for end in ends:
            one = self.by_name.get(end.session)
            if one is not None:
                one.over, one.orderly = min(one.over, end.at), end.orderly
                if not end.orderly:
                    self.losses.append(end.at)
        for silence in silent:
            one = self.by_name.get(silence.session)
            if one is not None and silence.until - silence.at > self._ack_timeout - SLACK:
                one.silences.append((silence.at, silence.until))
                self.losses.append(silence.at)
        self._follow()
        self.losses.sort()
        for one in self.by_name.values():
            one.reign = reigns.number(one.started)
            one.deposed = min(reigns.over(one.started, nodes.get(one.name, "")), reigns.deposed(one.term))
            one.lost = min(one.lost, one.over, one.deposed)

    def _follow(self) -> None:
        """Of one client the next session takes over; of one member the newer stream stays."""
        last: dict[str, Session] = {}
        seats: dict[str, list[Session]] = defaultdict(list)
        for one in sorted(self.by_name.values(), key=lambda one: one.started):
            before = last.get(one.client)
            if before is not None:
                before.following = one
            last[one.client] = one
            if one.member:
                seats[one.member].append(one)
        for held in seats.values():
            for older, newer in pairwise(held):
                if newer.started < older.over:
                    older.lost = min(older.lost, newer.started)
                    self.losses.append(newer.started)

    @property
    def bounded(self) -> bool:
        """Does a lease end though its member lives?"""
        return self.max_lease < math.inf

    def overdue(self, handed: Handed, done: float) -> bool:
        """May its lease have ended for its length before its client was done?"""
        return done > handed.came + self.max_lease - SLACK

    @property
    def noticed_within(self) -> float:
        """Return how many seconds a leader may take to notice that a stream has ended."""
        return self._ack_timeout + 30.0 + self._rejoin

    def charges(self, begin: float, end: float) -> int:
        """How often a record that somebody had then may have been charged for a member's loss."""
        return bisect_left(self.losses, end) - bisect_right(self.losses, begin - self.noticed_within)

    def held_until(self, handed: Handed, done: float, *, partition_moves: bool) -> float:
        """Return the time until which a record was certainly leased to the client that it was handed to.

        Args:
            done: when the client told what became of it, or used it in a transaction.
            partition_moves: its partition may be given to another member in spite of it.
        """
        one = self.by_name[handed.session]
        spot = (handed.topic, handed.partition, handed.offset)
        bound = handed.came + self.max_lease - SLACK
        if partition_moves:
            bound = min(bound, handed.came + self._handover - SLACK)
        if handed.asked is not None and self.conditions is not None:
            # The lease of a call outlives its leader. The next leader reads its end on another clock.
            return min(done, bound, max(one.lost, one.over - self.conditions.skew_s))
        while True:
            for begin, _ in one.silences:
                if begin + self._ack_timeout > handed.came:
                    bound = min(bound, begin + self._ack_timeout - SLACK)
            end = min(one.lost, bound)
            following = one.following
            if done <= end or bound <= one.lost or following is None or spot not in following.held:
                return min(done, end)
            if following.at > end + self._rejoin - SLACK or self._lost_to_rival(spot, one, following):
                return end
            one = following

    def _lost_to_rival(self, spot: Spot, one: Session, following: Session) -> bool:
        """Tell whether a new leader refused the claim of a record that another client had claimed too.

        Leases are not in the log, so a new leader cannot tell an outdated claim from a valid one, and grants
        the first. No other refusal ends a lease here, because the broker may be wrong to refuse.
        """
        if spot not in following.refused or following.at < one.deposed:
            return False
        return any(
            spot in claim.held
            for claim in self._claims
            if claim.client != one.client and claim.started <= following.at and claim.at >= one.deposed
        )


def conditions(view: View) -> Conditions | None:
    """What the run allowed for; None: nothing is known of it."""
    found = view.of(Conditions)
    return found[-1] if found else None
