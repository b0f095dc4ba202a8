"""*partition-order*: a partition's records are handed out in the order of the log.

The owner is sent many at once and works them off one by one. What fails, or is
given back, is handed out again before anything behind it; what lies behind it
is void, and an acknowledgement of it is refused. Handlers of one member begin
with its records in that order, too.
"""

from __future__ import annotations

import heapq
import math
from collections import defaultdict

from holdfast.chaos.checker.delivery.timeline import Flow
from holdfast.chaos.checker.delivery_events import Handed, Told
from holdfast.chaos.checker.promises import Findings

_BACK, _OPEN, _SETTLED, _LOOSE = "back", "open", "settled", "loose"
_CLAIM = object()
#: Seconds, less than a step of a simulation.
_AFTER = 0.0005


class _RecordState:
    """Where a record is: with a session, settled by one, or back in the queue."""

    __slots__ = ("session", "state")

    def __init__(self, state: str, session: str) -> None:
        self.state = state
        self.session = session


def check(flow: Flow, findings: Findings) -> None:
    """Turn by turn, in the order of the observer's clock."""
    _PartitionQueue(flow, findings).judge()
    _void(flow, findings)
    _passed(flow, findings)


class _PartitionQueue:
    def __init__(self, flow: Flow, findings: Findings) -> None:
        self._flow = flow
        self._findings = findings
        self._places: dict[int, _RecordState] = {}
        self._back: list[int] = []
        self._fresh = flow.start
        self._open: dict[str, set[int]] = defaultdict(set)
        # What clients claimed of a new leader: where they had it from does not matter then.
        place = flow.topic, flow.partition
        self._claimed = {
            spot[2]
            for session in flow.group.sessions.by_name.values()
            for spot in session.held
            if spot[:2] == place
        }
        self._claimed.update(flow.unsure)
        # Nor whether those count that came when their leases may have been over.
        self._claimed |= {handed.offset for handed in flow.handed if flow.group.doubtful(handed)}

    def judge(self) -> None:
        flow = self._flow
        place = flow.topic, flow.partition
        turns: list[tuple[float, int, int, object]] = []
        for name, session in flow.group.sessions.by_name.items():
            if session.over < math.inf:
                turns.append((session.over, 0, 0, name))
            # What a client claims with a new stream may have come as nobody could be sure of it.
            turns += [(session.started, 1, spot[2], _CLAIM) for spot in session.held if spot[:2] == place]
        turns += [(told.at, 1, told.offset, told) for told in flow.told]
        turns += [
            (one.started, 1, story.offset, None) for story in flow.stories.values() for one in story.consumed
        ]
        turns += [
            (discard.started, 1, offset, None)
            for discard in flow.discards
            for offset in (flow.stories if discard.offset is None else (discard.offset,))
        ]
        turns += [
            (handed.came, 2, handed.offset, handed)
            for handed in flow.handed
            if handed.offset >= flow.log.start and not flow.group.doubtful(handed)
        ]
        turns.sort(key=lambda turn: turn[:3])
        for _, _, offset, what in turns:
            if isinstance(what, Handed):
                self._handed(what)
            elif isinstance(what, Told):
                for each in range(what.offset, what.offset + what.count):
                    self._told(each, what)
            elif what is _CLAIM:
                if self._state(offset) == _BACK:
                    self._move(offset, _LOOSE, "")
            elif isinstance(what, str):
                self._over(what)
            else:
                self._move(offset, _SETTLED, "")

    def _handed(self, handed: Handed) -> None:
        flow, offset = self._flow, handed.offset
        what = f"{flow.where}: offset {offset} came to session {handed.session} at {handed.came:.3f}"
        if offset > self._fresh:
            left = next((each for each in range(self._fresh, offset) if self._unseen(each)), None)
            if left is not None:
                self._findings.add("partition-order", f"{what}; offset {left} was left out", handed.at)
        self._fresh = max(self._fresh, offset + 1)
        while self._back and self._state(self._back[0]) != _BACK:
            heapq.heappop(self._back)
        if self._back and self._back[0] < offset:
            first = heapq.heappop(self._back)
            self._findings.add(
                "partition-order",
                f"{what}; offset {first} was given back or failed, and comes first",
                handed.at,
            )
        place = self._places.get(offset)
        acks = (
            told for told in flow.stories[offset].told if told.outcome == "ack" and told.at <= handed.came
        )
        confirmed = min((told.confirmed for told in acks if told.confirmed is not None), default=None)
        if place is not None and place.state == _SETTLED and place.session == handed.session:
            self._findings.add("partition-order", f"{what}, which had acknowledged it", handed.at)
        elif confirmed is not None and confirmed < handed.sent:
            when = f"it was sent at {handed.sent:.3f}, after its ack was confirmed at {confirmed:.3f}"
            self._findings.add("partition-order", f"{what}; {when}", handed.at)
        # A late ack that crosses a second delivery settles the record, which then never comes back.
        if confirmed is not None and handed.sent <= confirmed:
            self._move(offset, _SETTLED, "")
        else:
            self._move(offset, _OPEN, handed.session)

    def _unseen(self, offset: int) -> bool:
        return (
            offset not in self._places
            and offset not in self._claimed
            and offset not in self._flow.skipped
            and not self._died(offset)
            and offset >= self._flow.log.start
            and (not self._flow.log.known or self._flow.log.at(offset) is not None)
        )

    def _died(self, offset: int) -> bool:
        """Whether it was given up, with programs that ended before they called a handler, say in a hook."""
        story = self._flow.stories.get(offset)
        return story is not None and bool(story.dead)

    def _state(self, offset: int) -> str:
        place = self._places.get(offset)
        return _LOOSE if place is None or offset < self._flow.log.start else place.state

    def _told(self, offset: int, told: Told) -> None:
        if told.outcome == "ack" or (told.outcome == "reject" and self._flow.group.dead_letters):
            # Before it was welcomed it said so to nobody: what it claims may not be kept.
            welcomed = told.at >= self._flow.group.session(told).at
            certain = welcomed and not self._may_be_late(offset, told)
            self._move(offset, _SETTLED, told.session if certain else "")
            return
        if told.confirmed is None and self._flow.group.session(told).lost <= told.at:
            return  # nobody may have heard it: the end of the session says what became of it
        story = self._flow.stories[offset]
        holder = next((h for h in reversed(story.handed) if h.came <= told.at), None)
        if told.confirmed is None and (holder is None or holder.client != told.client):
            return  # of one that had lost it by then
        given_up = (
            told.outcome == "nack"
            and holder is not None
            and (holder.attempt >= self._flow.group.least_attempts)
        )
        gone = given_up or story.dead or self._used(offset, told.at)
        self._move(offset, _LOOSE if gone else _BACK, told.session)

    def _may_be_late(self, offset: int, told: Told) -> bool:
        """Tell whether the record's lease may have ended before its outcome was told.

        The broker may then send the record again before the outcome arrives, but not after it is confirmed.
        """
        group = self._flow.group
        story = self._flow.stories.get(offset)
        held = next((h for h in reversed(story.handed) if h.at <= told.at), None) if story else None
        if held is None:
            return False
        silences = group.session(told).silences
        was_silent = any(begin <= told.at and held.came <= until for begin, until in silences)
        return was_silent or group.sessions.overdue(held, told.at)

    def _over(self, name: str) -> None:
        """What it held is back in the queue, but for what its client's next session took over."""
        session = self._flow.group.sessions.by_name[name]
        following = session.following
        for offset in sorted(self._open.pop(name, ())):
            if following is not None and (self._flow.topic, self._flow.partition, offset) in following.held:
                self._move(offset, _OPEN, following.name)
            else:
                # One that may die of the loss of its member may be a dead letter by now.
                last = self._flow.stories[offset].handed[-1:]
                mortal = any(h.attempt >= self._flow.group.least_attempts for h in last)
                gone = mortal or self._flow.stories[offset].dead or self._used(offset, session.over)
                self._move(offset, _LOOSE if gone else _BACK, name)

    def _used(self, offset: int, at: float) -> bool:
        """May a transaction have settled it, which its client need not know either?"""
        return any(one.started <= at for one in self._flow.stories[offset].consumed)

    def _move(self, offset: int, state: str, session: str) -> None:
        place = self._places.get(offset)
        if place is None:
            place = self._places[offset] = _RecordState(state, session)
        elif place.state == _OPEN:
            self._open[place.session].discard(offset)
        place.state, place.session = state, session
        if state == _OPEN:
            self._open[session].add(offset)
        elif state == _BACK:
            heapq.heappush(self._back, offset)


def _void(flow: Flow, findings: Findings) -> None:
    """What was handed out before an earlier record failed is not acknowledged under that lease."""
    # Session -> its confirmed failures, as (told at, offset), in the order told.
    failed: dict[str, list[tuple[float, int]]] = defaultdict(list)
    for told in flow.told:
        if told.outcome == "nack" and told.confirmed is not None:
            failed[told.session].append((told.at, told.offset))
        if told.outcome != "ack" or told.confirmed is None or told.session not in failed:
            continue
        at, first = failed[told.session][-1]
        if not (first < told.offset and at < told.at):
            continue
        handed = [
            h for h in flow.stories[told.offset].handed if h.session == told.session and h.came <= told.at
        ]
        if handed and handed[-1].came <= at:
            findings.add(
                "partition-order",
                f"{flow.where}: session {told.session} had offset {told.offset} from before offset {first}"
                " failed"
                f" at {at:.3f}, and its ack was confirmed",
                told.at,
            )


def _passed(flow: Flow, findings: Findings) -> None:
    """No handler begins with a record while an earlier one waits at the same client.

    Whatever became of their leases: a client that was frozen may hold records that were taken from it, but
    once it is handed an earlier one again, it is to begin with that.
    """
    last: dict[str, Handed] = {}
    for handed in sorted(flow.handed, key=lambda handed: (handed.at, handed.offset)):
        before = last.get(handed.client)
        if before is not None and handed.offset < before.offset and handed.came + _AFTER < before.at:
            findings.add(
                "partition-order",
                f"{flow.where}: {handed.client} began with offset {before.offset} at {before.at:.3f}, while"
                f" offset {handed.offset} had waited there since {handed.came:.3f}",
                handed.at,
            )
        last[handed.client] = handed
