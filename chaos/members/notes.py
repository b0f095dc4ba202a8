"""What a member of a defined group does and is told, as the history has it; simulated or real."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Protocol

from holdfast.chaos.checker.delivery_events import (
    Handed,
    Joined,
    PauseTold,
    SessionOver,
    Silent,
    Spot,
    Told,
    Unanswered,
    Verdict,
)
from holdfast.chaos.checker.history import Event
from holdfast.client.consuming.group_stream import GroupStream
from holdfast.client.consuming.membership import Membership
from holdfast.client.consuming.record_states import PartitionState, Ticket
from holdfast.client.model import events
from holdfast.client.model.types import Record
from holdfast.client.model.verdict import RELEASE
from holdfast.common.offset_runs import offsets_of
from holdfast.v1 import bus_pb2

#: Seconds, less than a step of the simulation.
_AFTER = 0.0005
#: Seconds without a word, heartbeats included, after which something must lie between member and broker;
#: and how much longer it may be since either was heard by the other.
_GAP = 2.5
_BEAT = 0.9


class Notebook(Protocol):
    """Where events go: a history, or the journal of a process."""

    def add(self, event: Event) -> None: ...

    def amend(self, event: Event) -> None:
        """An event that was added has been completed."""


class MemberNotes:
    """Watches one membership, from its making to its end.

    It looks into the membership where what the application is told says too little to judge by: when
    a stream was begun, and which Settle was confirmed.

    Args:
        client: the name of the program.
        life: sessions of another life of it, another process, are others.
        clock: the time of the member's event loop, seconds.
        lost: told of the records that were taken away.
    """

    def __init__(
        self,
        history: Notebook,
        client: str,
        life: int,
        member: Membership,
        clock: Callable[[], float],
        lost: Callable[[Spot], None],
    ) -> None:
        self._history = history
        self._client = client
        self._life = life
        self._member = member
        self._clock = clock
        self._lost = lost
        self._streams = 0
        self._began = clock()
        #: What the stream claims, until it is answered.
        self._held: list[Spot] = []
        #: The present or last session; whether the brokers know it, and it is not over.
        self.session = ""
        self.open = False
        #: A stream has begun, and is not answered.
        self._joining = False
        #: The orderly end of the session, which is noted before the broker has heard of it.
        self._left: SessionOver | None = None
        #: What was said and is neither confirmed nor refused.
        self._told: dict[Spot, Told] = {}
        #: The same, by the number of its Settle, of records about which something else was said since.
        self._told_before: dict[tuple[int, Spot], Told] = {}
        #: When the broker was heard last.
        self._word = 0.0
        #: The last time that the program was stopped.
        self._frozen: Silent | None = None
        assert isinstance(member.link, GroupStream)
        self._stream = member.link
        self._core = core = member.link.core
        self._hear, self._greeting, self._confirmed = core.receive, core.greeting, core._confirmed
        core.receive, core.greeting = self._hears, self._begin  # type: ignore[method-assign]
        core._confirmed = self._answered  # type: ignore[method-assign]
        self._ack_late = core.records.ack_late
        core.records.ack_late = self._acks_late  # type: ignore[method-assign]

    # -- what the program does ---------------------------------------------------------------

    def handed(self, record: Record, session: str, received: float, fence: int, instead_of: int = 0) -> None:
        """Note that a handler begins with a record; the arguments are those of ``Handed``."""
        self._history.add(
            Handed(
                client=self._client,
                group=self._member.group,
                session=session,
                topic=record.topic,
                partition=record.partition,
                offset=record.offset,
                value=record.value.decode(),
                at=self._clock(),
                key=record.key.decode() if record.key else None,
                attempt=record.attempt,
                received=received,
                fence=fence,
                instead_of=instead_of,
            )
        )

    def told(self, record: Record, outcome: Verdict, delay: float | None = None) -> None:
        """A handler is about to say what became of a record."""
        spot = record.topic, record.partition, record.offset
        self._say(spot, outcome, None if delay is None else round(delay * 1000), self.fence(spot))

    def fence(self, spot: Spot) -> int:
        """Under which the member has the partition; 0: it has it not."""
        partition = self._core.records.partitions.get(spot[:2])
        return partition.fence if partition is not None and partition.alias else 0

    def silent(self, until: float) -> None:
        """The program stops, and goes on then; what it is sent meanwhile is leased to it for so long."""
        if self.open or self._joining:
            # Either end may have counted from then on.
            since = self._began if self._joining else min(self._stream._received_at, self._stream._sent_at)
            self._frozen = Silent(self._client, self._member.group, self.session, since, until)
            self._history.add(self._frozen)

    def over(self, *, known: bool, orderly: bool = False) -> None:
        """The session has ended; if it was not orderly, perhaps when the broker was heard last."""
        self._note_unanswered()
        if self.open:
            self.open = False
            # What it was sent last was still said by somebody who knew it.
            at = self._clock() if orderly else min(self._clock(), self._stream._received_at + _AFTER)
            end = SessionOver(self._client, self._member.group, self.session, at, known, orderly)
            self._left = end if orderly else None
            self._history.add(end)
        elif not known:
            self._correct_end(known=False)

    def _correct_end(self, *, known: bool) -> None:
        """Turn an orderly end into a broken one if the broker was not heard after the member began to leave.

        The stream may have broken long before, for example while the program was frozen.
        """
        end, self._left = self._left, None
        if end is not None and end.session == self.session and self._stream._received_at < end.at:
            end.at, end.known, end.orderly = min(end.at, self._stream._received_at + _AFTER), known, False
            self._history.amend(end)

    def _note_unanswered(self) -> None:
        held, self._held = self._held, []
        if held or self._joining:
            self._history.add(Unanswered(self._client, self._member.group, self._began, self._clock(), held))
        self._joining = False

    def _claims(self) -> list[Spot]:
        held = self._core.records.claims()
        return [(*place, offset) for place, offsets in held.items() for offset in offsets]

    # -- what the membership does ------------------------------------------------------------

    def _begin(self, now: float, history: bytes = b"") -> bus_pb2.SubscribeRequest:
        self._note_unanswered()
        self._held = self._claims()
        self._told_before.clear()
        self._streams += 1
        self.session = f"{self._client}.{self._life}.{self._streams}"
        self._began = self._clock()
        self._joining = True
        self._word = self._began
        return self._greeting(now, history)

    def _hears(self, response: bus_pb2.SubscribeResponse) -> str | None:
        now = self._clock()
        # The leases of a member that is leaving can expire until the broker has heard its last acks.
        leaving = self._left is not None and self._left.session == self.session
        if (self.open or leaving) and now - self._word > (2 * _BEAT if self._just_woke else _GAP):
            self._note_gap(now)
        self._word = now
        return self._hear(response)

    @property
    def _just_woke(self) -> bool:
        """Tell whether the broker was last heard as a silence ended. It may not have heard the member."""
        return self._frozen is not None and self._word == self._frozen.until

    def _note_gap(self, now: float) -> None:
        """Note a cut that broke no stream: what the member said meanwhile was not heard, either."""
        frozen = self._frozen
        if frozen is None or (now > frozen.until + _BEAT and not self._just_woke):
            since, until = self._word - _BEAT, now + _BEAT
            self._history.add(Silent(self._client, self._member.group, self.session, since, until))
        elif now > frozen.until:
            # The program woke up during the cut, so its silence went on.
            frozen.until = now
            self._history.amend(frozen)

    def _answered(self, settled: bus_pb2.Settled) -> None:
        unanswered, numbers = self._core.records.settles.unanswered, (settled.number, *settled.also)
        places = {each.alias: each.partition_id for number in numbers for each in unanswered.get(number, ())}
        refused: dict[Spot, list[str]] = {}
        for refusal in settled.refusals:
            if refusal.slot in places:
                for offset in range(refusal.first_offset, refusal.last_offset + 1):
                    spot = (*places[refusal.slot], offset)
                    refused.setdefault(spot, []).append(refusal.error.message or "refused")
        for number, spot in self._sent(sorted(numbers)):
            told = self._told_before.pop((number, spot), None) or self._told.pop(spot, None)
            if told is None:
                continue
            # Of two outcomes of one record in one answer, the earlier one has the expired lease.
            told.refused = refused[spot].pop(0) if refused.get(spot) else ""
            if not told.refused:
                told.confirmed = self._clock()
            self._history.amend(told)
        self._confirmed(settled)

    def _sent(self, numbers: Iterable[int]) -> list[tuple[int, Spot]]:
        """Return the records of these unanswered Settles, each with the number of its Settle."""
        return [
            (number, (*report.partition_id, offset))
            for number in numbers
            for report in self._core.records.settles.unanswered.get(number, ())
            for offset in report.offsets
        ]

    def _acks_late(self, partition: PartitionState, ticket: Ticket, offset: int) -> None:
        """What was handled before is said to be, as soon as it comes again."""
        self._ack_late(partition, ticket, offset)
        self._say((*partition.id, offset), "ack", None, partition.fence)

    def on_event(self, event: events.SubscriptionEvent) -> None:
        """What the membership tells."""
        if isinstance(event, events.Welcomed):
            held = self._claims()
            kept = {(it.topic, it.partition): offsets_of(it.base, it.runs) for it in self._core._kept or ()}
            self._history.add(
                Joined(
                    client=self._client,
                    group=self._member.group,
                    session=self.session,
                    member=event.member_id,
                    started=self._began,
                    at=self._clock(),
                    held=held,
                    refused=[spot for spot in held if spot[2] not in kept.get(spot[:2], ())],
                )
            )
            self.open, self._joining, self._held = True, False, []
        elif isinstance(event, events.Assigned):
            self._say_again()
        elif isinstance(event, events.Disconnected):
            self.over(known=True)
            self._correct_end(known=True)
        elif isinstance(event, events.Lost):
            self._lost((event.topic, event.partition, event.offset))
        elif isinstance(event, events.Paused):
            self._history.add(
                PauseTold(
                    self._client,
                    self._member.group,
                    self.session,
                    event.topic,
                    event.partition,
                    event.paused,
                    event.reason,
                    self._clock(),
                    event.offset,
                )
            )

    def _say_again(self) -> None:
        """What was said over an earlier connection is said over this one, where it is still taken."""
        unsent = self._core.records.settles.unsent()
        again = {(*each.partition_id, at): each.verdict for each in unsent for at in each.offsets}
        for spot, told in list(self._told.items()):
            if told.session != self.session:
                del self._told[spot]
                if spot in again:
                    # Under a new fence, the member releases a record instead of repeating its ack.
                    outcome = "release" if again[spot] == RELEASE else told.outcome
                    self._say(spot, outcome, told.delay_ms, self.fence(spot))

    def _say(self, spot: Spot, outcome: Verdict, delay_ms: int | None, fence: int) -> None:
        topic, partition, offset = spot
        if spot in self._told:
            # The record came again before its earlier outcome was answered, and that answer is still due.
            sent = [key for key in self._sent(self._core.records.settles.unanswered) if key[1] == spot]
            if sent:
                self._told_before.setdefault(sent[-1], self._told[spot])
        self._told[spot] = told = Told(
            client=self._client,
            group=self._member.group,
            session=self.session,
            topic=topic,
            partition=partition,
            offset=offset,
            outcome=outcome,
            at=self._clock(),
            delay_ms=delay_ms,
            fence=fence,
        )
        self._history.add(told)
