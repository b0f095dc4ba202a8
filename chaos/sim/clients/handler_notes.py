"""What handlers run by the real SDK are called with and what is said for them, as the history has it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Literal

from holdfast.chaos.checker.delivery_events import Consumption, Produced, Spot, Transacted, Verdict
from holdfast.chaos.checker.handler_events import Called, Hooked
from holdfast.chaos.checker.history import History, Outcome
from holdfast.chaos.members.notes import MemberNotes
from holdfast.client.consuming.membership import Membership
from holdfast.client.consuming.settles import milliseconds
from holdfast.client.handlers.runner import Runner
from holdfast.client.handlers.scheduling.job import Call
from holdfast.client.model import events, verdict
from holdfast.client.model.delivery import SUBSCRIPTION_FIELD, Delivery
from holdfast.client.model.types import Record
from holdfast.client.publishing.commit import TransactionResult
from holdfast.client.publishing.transaction import Transaction
from holdfast.errors import HoldfastError, NoLeaderError, OverloadedError, TransactionRefusedError
from holdfast.v1 import bus_pb2

#: With these a transaction has done nothing.
NOT_DONE = (TransactionRefusedError, NoLeaderError, OverloadedError)

_SAID: Mapping[verdict.Outcome, Verdict] = {
    verdict.Outcome.ACK: "ack",
    verdict.Outcome.RETRY: "nack",
    verdict.Outcome.PARK: "park",
    verdict.Outcome.REJECT: "reject",
    verdict.Outcome.RELEASE: "release",
}

Partition = tuple[str, int]


class Held:
    """A record that is here, and what was true as it came."""

    def __init__(self, record: Record, notes: MemberNotes, received: float) -> None:
        self.record = record
        self.spot: Spot = (record.topic, record.partition, record.offset)
        self.session = notes.session
        self.received = received
        self.fence = notes.fence(self.spot)
        self.begun = False
        #: It came in a run, behind another record of its key.
        self.follows = False
        #: It was taken away.
        self.lost = False


class HandlerNotes:
    """Watches one member and the runner on it, from their making to their end.

    Args:
        client: the name of the program.
        life: which of its lives this is.
        clock: the world's time, seconds.
        alive: whether the program still runs: the last words of one that was killed are heard by nobody.
    """

    def __init__(
        self,
        history: History,
        client: str,
        life: int,
        clock: Callable[[], float],
        alive: Callable[[], bool],
    ) -> None:
        self._history = history
        self._client = client
        self._program = f"{client}.{life}"
        self._life = life
        self._clock = clock
        self._alive = alive
        self._held: dict[Spot, Held] = {}
        #: Since when partitions are this member's, under which fence; when it was asked for them, and within.
        self._since: dict[Partition, tuple[float, int]] = {}
        self._asked: dict[Partition, tuple[float, float]] = {}
        self.member: MemberNotes | None = None
        self._group = ""
        self._at_once = 1
        self._membership: Membership | None = None
        #: The number of the last delivery of each key.
        self._deliveries: dict[tuple[str, int, bytes], int] = {}

    # -- what is watched ---------------------------------------------------------------------

    def watch(self, member: Membership) -> None:
        """A member was made; nothing has come yet."""
        self._group, self._membership = member.group, member
        self.member = MemberNotes(
            self._history, self._client, self._life, member, self._clock, self._take_away
        )
        handed = member.link.core.records
        take, report, close = member.take, handed.report, member.close

        async def taking(limit: int) -> list[Record]:
            records = await take(limit)
            for record in records:
                self._came(record)
            return records

        def acking_all(records: Iterable[Record]) -> None:
            for record in records:
                reporting(record, verdict.ACK)

        def reporting(record: Record, said: verdict.Verdict, /) -> bool:
            topic, partition, offset = record[:3]
            fence = self._fence((topic, partition, offset))
            counts = report(record, said)
            if counts:
                self._told((topic, partition, offset), _SAID[said.outcome], milliseconds(said.delay), fence)
                if handed.in_order and said is not verdict.ACK:
                    # What is behind it is void with it, also what was in the same call.
                    for spot in [each for each in self._held if each[:2] == (topic, partition)]:
                        if spot[2] > offset:
                            self._told(spot, "release", None, fence)
            return counts

        async def closing() -> None:
            # All has been said: whoever gets what is here from now on charges nobody.
            if self._alive() and self.member is not None:
                self.member.over(known=True, orderly=True)
            await close()

        member.take, member.close = taking, closing  # type: ignore[method-assign]
        handed.ack_all, handed.report = acking_all, reporting  # type: ignore[method-assign, assignment]

    def watch_runner(self, runner: Runner) -> None:
        """What it begins is in a handler's hands."""
        begin, self._at_once = runner._begin, runner._core._options.at_once

        def beginning(call: Call) -> None:
            for job in call.batch:
                self._begins(job.record)
            begin(call)

        runner._begin = beginning  # type: ignore[method-assign]

    def watch_transaction(self, transaction: Transaction) -> None:
        """When it is committed, what it would do and what is heard of it is noted."""
        commit = transaction.commit

        async def committing() -> TransactionResult:
            note = self._transacted(transaction)
            self._history.add(note)
            try:
                result = await commit()
            except HoldfastError as error:
                note.outcome = Outcome.FAIL if isinstance(error, NOT_DONE) else Outcome.UNKNOWN
                note.error = f"{type(error).__name__}: {error}"[:200]
                note.ended = self._clock()
                raise
            note.outcome, note.ended = Outcome.OK, self._clock()
            for made, ack in zip(note.published, result.acks, strict=True):
                if ack.offset >= 0:
                    made.partition, made.offset = ack.partition, ack.offset
            for one in note.consumed:
                self._held.pop((one.topic, one.partition, one.offset), None)
            return result

        transaction.commit = committing  # type: ignore[method-assign]

    def on_event(self, event: events.SubscriptionEvent) -> None:
        """What the membership tells, before the runner hears it."""
        assert self.member is not None
        self.member.on_event(event)
        if isinstance(event, events.Assigned):
            for place in [place for place in self._since if place not in event.fences]:
                del self._since[place]
            for place, fence in event.fences.items():
                known = self._since.get(place)
                if known is None or known[1] != fence:
                    self._since[place] = self._clock(), fence
                    self._asked.pop(place, None)
        elif isinstance(event, events.Revoking):
            for place in event.partitions:
                self._asked.setdefault(place, (self._clock(), event.within))

    # -- what handlers and hooks do ------------------------------------------------------------

    def called(self, records: Sequence[Record]) -> Called:
        """A handler was called with these."""
        for record in records:
            self._begins(record, is_called=True)
        note = Called(
            client=self._client,
            program=self._program,
            group=self._group,
            spots=[(record.topic, record.partition, record.offset) for record in records],
            keys=[record.key.decode() if record.key else None for record in records],
            began=self._clock(),
        )
        self._history.add(note)
        return note

    def still_has(self, records: Iterable[Record]) -> bool:
        """Is there somebody to tell of each of them?"""
        spots = [(record.topic, record.partition, record.offset) for record in records]
        return all(spot in self._held and not self._held[spot].lost for spot in spots)

    def hooked(self, hook: Literal["assigned", "revoked"], partitions: Sequence[Partition]) -> list[Hooked]:
        """A hook was called with these."""
        notes = []
        for place in partitions:
            asked = self._asked.get(place)
            notes.append(
                Hooked(
                    client=self._client,
                    program=self._program,
                    group=self._group,
                    hook=hook,
                    topic=place[0],
                    partition=place[1],
                    since=self._since.get(place, (self._clock(), 0))[0],
                    began=self._clock(),
                    asked=None if asked is None or hook == "assigned" else asked[0],
                    within=0.0 if asked is None else asked[1],
                )
            )
            self._history.add(notes[-1])
        return notes

    # -- records -----------------------------------------------------------------------------

    def _came(self, record: Record) -> None:
        assert self.member is not None
        held = Held(record, self.member, self._clock())
        definition = self._membership and self._membership.definition
        if record.key and definition and definition.ordering == bus_pb2.ORDERING_KEY:
            key, delivery = (record.topic, record.partition, record.key), record[SUBSCRIPTION_FIELD]
            assert isinstance(delivery, Delivery)
            held.follows = self._deliveries.get(key) == delivery.number
            self._deliveries[key] = delivery.number
        # One that a program has, and is handed again, for it was silent, is still what it was: what is said
        # of it first counts.
        self._held.setdefault(held.spot, held)

    def _begins(self, record: Record, *, is_called: bool = False) -> None:
        held = self._held.get((record.topic, record.partition, record.offset))
        if held is None or held.begun or not self._alive() or self.member is None:
            return  # a batch that is tried again in parts
        if held.follows:
            if not is_called:
                return
            # The worker keeps the order within a run, so the record counts as delivered when it is called.
            assert self._membership is not None
            _ = self._membership.link.core.records  # This notes the pending ack of the record before it.
            held.received = self._clock()
        held.begun = True
        instead_of = self._at_once if getattr(record[SUBSCRIPTION_FIELD], "is_suspect", False) else 0
        self.member.handed(record, held.session, held.received, held.fence, instead_of)

    def _take_away(self, spot: Spot) -> None:
        held = self._held.pop(spot, None)
        if held is not None:
            held.lost = True

    def _fence(self, spot: Spot) -> int:
        return 0 if self.member is None else self.member.fence(spot)

    def _told(self, spot: Spot, outcome: Verdict, delay_ms: int | None, fence: int) -> None:
        held = self._held.pop(spot, None)
        # Of what no handler has begun nothing need be known: it comes again as it was.
        if held is not None and held.begun and self._alive() and self.member is not None:
            self.member._say(spot, outcome, delay_ms, fence)

    def _transacted(self, transaction: Transaction) -> Transacted:
        commit = transaction._commit
        records = [(topic, commit.topics[topic].records[at]) for topic, at in commit.order]
        return Transacted(
            client=self._client,
            transaction=commit.request.transaction_id.hex(),
            started=self._clock(),
            consumed=[
                Consumption(source.group, *spot, self._fence(spot))
                for source, consumed in commit.consumed.values()
                for spot in consumed
            ],
            published=[
                Produced(topic, record.value.decode(), record.key.decode() if record.key else None)
                for topic, record in records
            ],
            by_handler=True,
        )
