"""Programs without a stream: they call Receive and Settle, lose answers, are late, and die."""

from __future__ import annotations

import asyncio
import math
import random
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any

import grpc

from holdfast.chaos.checker.delivery_events import Handed, Joined, Received, SessionOver, Told, Verdict
from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.workers import Work, Worker
from holdfast.chaos.sim.services import Front
from holdfast.client.model.groups import to_definition
from holdfast.client.model.times import to_seconds
from holdfast.client.transport.failures import from_rpc
from holdfast.errors import HoldfastError, InternalError, InvalidArgumentError
from holdfast.rpc.services.consume.receive_tokens import decode
from holdfast.v1 import bus_pb2

_SERVICE = bus_pb2.DESCRIPTOR.services_by_name["EventBus"].full_name
#: Calls of a kind that are made before a program gives up; in the calm it does not give up a Settle.
_TRIES = 6
#: Answers that are lost on the way into the program, though they came: a function that was cut off.
_LOST = 0.15
#: Calls that go to any broker, though the one before would answer.
_ELSEWHERE = 0.2
#: This share of the responses has its last outcomes carried by the next Receive.
_CARRIED = 0.5
#: Before this share of its calls of Receive, a program repeats the nacks of an earlier request.
_REPEATED = 0.3
#: Seconds a quick handler takes.
_MOMENT = 0.002
#: A late caller pauses this many seconds. By then its lease has expired, and an unused receiver would leave.
_LATE_S = (6.0, 7.0)

_KINDS: dict[Verdict, bus_pb2.NackKind] = {
    "nack": bus_pb2.NACK_KIND_RETRY,
    "park": bus_pb2.NACK_KIND_PARK,
    "reject": bus_pb2.NACK_KIND_REJECT,
    "release": bus_pb2.NACK_KIND_RELEASE,
}


class Calls(Work):
    """A group that is served by calls."""

    group = "callers"
    topic, dead = "calls", "calls.dead"
    topics = {topic: 2, dead: 1}

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.semantics = "at_least_once"
        # Saved plans of the first edition depend on these two values; ``draw_more`` draws both again.
        self.ordering = "none" if self.ordering == "none" else "key"
        self.max_unacked = 50_000
        #: The longest a handler takes. Beyond the ack timeout its records may be with others.
        self.longest = rng.choice((0.1, 1.0, 4.5, 7.0))
        #: The leader measures leases on its own clock, so they can end this much earlier in true time.
        self.clock_gain_s = 0.0
        #: Programs send old nacks again, as after a retry that a proxy or a queue has held up.
        self.repeats_nacks = False
        #: A member with a stream works beside the callers.
        self.has_stream = False
        #: Each program makes one call at a time, and often settles only after its lease has expired.
        self.is_late = False

    def draw_more(self, rng: random.Random) -> None:
        """Draw every ordering, and the options and company that callers share with other members."""
        self.ordering = rng.choice(("partition", "partition", "key", "none"))
        self.max_unacked = rng.choice((3, 20, 50_000, 50_000))
        self.repeats_nacks = rng.random() < 0.7
        self.has_stream = rng.random() < 0.25
        if rng.random() < 0.25:
            self.draw_filter(rng)
        if self.ordering != "partition" and rng.random() < 0.3:
            self.draw_tenants(rng)
        super().draw_more(rng)

    def draw_leases(self, rng: random.Random) -> None:
        """Leave some ordered partitions to one late caller, or to two that take each other's records."""
        if self.ordering == "partition" and not self.has_stream and rng.random() < 0.6:
            self.is_late, self.members, self.longest = True, rng.choice((1, 1, 2)), 0.1


def _term(token: str) -> int:
    """Read the term of the leader that made a token: its sessions begin with that."""
    return int(decode(token).session.partition(".")[0], 16)


class _Item:
    """A record that a call was given, as long as the program has it.

    Attributes:
        lease: how long it is the program's from each word on, in seconds.
        renewed: until when it lasts by what was said last.
        extended: until when it lasts by what was asked for.
        over: when it may end, if nothing more is said.
        latest: when it may end by the group's ``max_lease``, whatever is said.
    """

    def __init__(
        self, received: bus_pb2.ReceivedRecord, lease: float, over: SessionOver, latest: float
    ) -> None:
        self.record = received.record
        self.token = received.token
        self.lease = lease
        self.renewed = over.at
        self.extended = 0.0
        self.over = over
        self.latest = latest

    def renew(self, now: float, since: float) -> None:
        """Note that the leader heard of the call's records, after ``since``."""
        if now < self.over.at:
            self.renewed = max(self.renewed, since + self.lease)
            self.extend(self.extended)

    def extend(self, until: float) -> None:
        """Note an extension, which takes the place of the one before."""
        self.extended = until
        self.over.at = min(max(self.renewed, until), self.latest)


_Outcomes = Sequence[tuple[_Item, Verdict]]


class Caller(Worker):
    """A program that asks for records, works on them and says what became of them, each by a call.

    In the history each request is a client, and each record it is given a session of its own, because
    each has its own lease.
    """

    def __init__(self, front: Front, history: History, name: str, work: Calls) -> None:
        super().__init__(front, history, name, work)
        self._calls = work
        if work.is_late:
            self.lifetime = (8.0, 20.0)
        self._channels: dict[str, grpc.aio.Channel] = {}
        #: The broker that answered last; empty: any.
        self._address = ""
        self._requests = 0
        self._ready = False
        self._ending = False
        #: The latest nacks that a broker has answered.
        self._old_nacks: deque[bus_pb2.FailedRecord] = deque(maxlen=5)

    @property
    def at_work(self) -> bool:
        """Whether it asks for records."""
        return self.state == "up" and self._ready

    def leave(self) -> None:
        self._ending = True

    async def live(self) -> None:
        self._channels = {}
        self._ready = self._ending = False
        async with self.client() as bus:
            if not await self._prepare(bus):
                return
        self._ready = True
        async with asyncio.TaskGroup() as hands:
            for _ in range(1 if self._calls.is_late else self.rng.choice((1, 1, 3))):
                hands.create_task(self._serve())

    async def _serve(self) -> None:
        carried: _Outcomes = []
        while not (self._ending or self.stopping):
            if self._old_nacks and not self.settling and self.rng.random() < _REPEATED:
                await self._repeat_nack()
            items, carried = await self._receive(carried), []
            if items:
                carried = await self._work_off(items)
            else:
                await self.pause(0.01, 0.3)
        if carried:
            await self._say(carried, [])

    # -- Receive -----------------------------------------------------------------------------

    async def _receive(self, carried: _Outcomes) -> list[_Item]:
        """Ask for records and report earlier outcomes, again under the same id when the answer is lost."""
        rng = self.rng
        self._requests += 1
        client = f"{self.name}.{self.life}.{self._requests}"
        named = rng.random() < 0.9
        wait = rng.choice((0.0, 0.1, 1.0, 4.0))
        request = bus_pb2.ReceiveRequest(
            group=self.work.group,
            max_records=rng.choice((0, 1, 3, 20)),
            wait_ms=round(wait * 1000),
            definition=to_definition(self.work.definition()),
            request_id=client if named else "",
            settle=self._to_request(carried) if carried else None,
        )
        for attempt in range(_TRIES if named else 1):
            if attempt:
                await self._rest(5.0)
            started, notes = self.now, self._tell_all(carried, request.settle)
            answer, sent = await self._timed_call("Receive", request, bus_pb2.ReceiveResponse, wait)
            if answer is not None and named:
                self._note_answer(client, started, answer.records)
            if answer is not None and (self.settling or rng.random() >= _LOST):
                self._note_settled(carried, notes, request.settle, answer.settled)
                lease = self._certain(answer.ack_timeout_ms / 1000)
                return [
                    self._received_by(client, f"{client}/{attempt}.{at}", each, started, sent, lease)
                    for at, each in enumerate(answer.records)
                ]
            self._lose(client, f"{client}/{attempt}", started)
        if carried:
            await self._say(carried, [])
        return []

    def _certain(self, lease: float) -> float:
        """Return for how many true seconds a lease certainly lasts."""
        return max(0.0, lease - self._calls.clock_gain_s)

    def _note_answer(self, client: str, started: float, records: Sequence[bus_pb2.ReceivedRecord]) -> None:
        spots = [(each.record.topic, each.record.partition, each.record.offset) for each in records]
        term = _term(records[0].token) if records else 0
        self.history.add(Received(self.work.group, client, started, self.now, spots, term))

    def _lose(self, client: str, session: str, started: float) -> None:
        """Note that records may have been leased to a call that has none of them."""
        lease = self._certain(to_seconds(self.work.definition().ack_timeout, 0.0))
        self.history.add(Joined(client, self.work.group, session, "", started, self.now))
        self.history.add(SessionOver(client, self.work.group, session, started + lease, known=False))

    def _received_by(
        self,
        client: str,
        session: str,
        received: bus_pb2.ReceivedRecord,
        started: float,
        sent: float | None,
        lease: float,
    ) -> _Item:
        record, group = received.record, self.work.group
        self.history.add(
            Handed(
                client=client,
                group=group,
                session=session,
                topic=record.topic,
                partition=record.partition,
                offset=record.offset,
                value=record.value.decode(),
                at=self.now,
                key=record.key.decode() if record.key else None,
                attempt=record.attempts + 1,
                asked=started,
                answered=sent,
                term=_term(received.token),
            )
        )
        over = SessionOver(client, group, session, started + lease, known=False)
        self.history.add(over)
        longest = math.inf if self.work.max_lease is None else self._certain(self.work.max_lease)
        return _Item(received, lease, over, started + longest)

    # -- records -----------------------------------------------------------------------------

    async def _work_off(self, items: list[_Item]) -> _Outcomes:
        """Handle records in turn, and settle each, or all at the end. Return the outcomes left to carry."""
        rng = self.rng
        together = rng.random() < 0.5
        said: list[tuple[_Item, Verdict]] = []
        left = list(items)
        if self._calls.is_late and not self.settling and rng.random() < 0.7:
            await self.pause(*_LATE_S)
        while left:
            slow = not self.settling and rng.random() < 0.3
            if slow and rng.random() < 0.3:
                await self._extend(left, rng.choice((1_000, 6_000, 8_000)), [item for item, _ in said])
            await asyncio.sleep(self.work.longest * rng.random() if slow else _MOMENT)
            item, verdict = left.pop(0), self._verdict()
            said.append((item, verdict))
            if verdict != "ack":
                left = self._skip_behind([item], left)
            is_kept = together if left else rng.random() < _CARRIED
            if not is_kept:
                if not await self._say(said, left):
                    # An ack that overtook these outcomes would be final, and would break the order.
                    left = self._skip_behind([item for item, _ in said], left)
                said = []
        return said

    def _skip_behind(self, unsettled: Sequence[_Item], left: list[_Item]) -> list[_Item]:
        """Give up the records that follow unsettled ones in an ordered partition, and return the others."""
        if self.work.ordering != "partition":
            return left
        blocked = {item.record.partition for item in unsettled}
        for item in left:
            if item.record.partition in blocked:
                item.over.at = min(item.over.at, self.now)
        return [item for item in left if item.record.partition not in blocked]

    def _verdict(self) -> Verdict:
        if self._fares_well():
            return "ack"
        verdict: Verdict = self.rng.choice(("nack", "nack", "park", "reject", "release"))
        return "nack" if verdict == "reject" and not self.work.dead_letter else verdict

    # -- Settle ------------------------------------------------------------------------------

    async def _say(self, said: _Outcomes, left: Sequence[_Item]) -> bool:
        """Say what became of records, again until it is known to be heard; return False on giving up.

        Args:
            left: records of the same call, whose leases this renews.
        """
        request = self._to_request(said)
        for attempt in self._attempts():
            if attempt:
                await self._rest(1.0)
            started, notes = self.now, self._tell_all(said, request)
            answer = await self._call("Settle", request, bus_pb2.SettleResponse)
            if answer is None or (not self.settling and self.rng.random() < _LOST):
                continue
            self._note_settled(said, notes, request, answer)
            for item in left:
                item.renew(self.now, started)
            return True
        return False

    async def _repeat_nack(self) -> None:
        """Send an answered nack again. The history leaves it out, so any effect of it breaks a promise."""
        request = bus_pb2.SettleRequest(nacks=[self.rng.choice(self._old_nacks)])
        await self._call("Settle", request, bus_pb2.SettleResponse)

    def _to_request(self, said: _Outcomes) -> bus_pb2.SettleRequest:
        delay = self.rng.choice((None, 0, 400, 2_000))
        request = bus_pb2.SettleRequest()
        for item, verdict in said:
            if verdict == "ack":
                request.acks.append(item.token)
            else:
                failed = request.nacks.add(token=item.token, kind=_KINDS[verdict], error="drawn")
                if verdict == "park":
                    failed.delay_ms = delay or 1_000
                elif verdict == "nack" and delay is not None:
                    failed.delay_ms = delay
        return request

    def _note_settled(
        self,
        said: _Outcomes,
        notes: Sequence[Told],
        request: bus_pb2.SettleRequest,
        answer: bus_pb2.SettleResponse,
    ) -> None:
        if self._calls.repeats_nacks:
            self._old_nacks += request.nacks
        refused = {each.token: each.error.reason for each in answer.refused}
        for (item, _), note in zip(said, notes, strict=True):
            note.refused = refused.get(item.token, "")
            if not note.refused:
                note.confirmed = self.now
                if self.now < item.over.at:
                    item.over.at, item.over.orderly = self.now, True

    def _tell_all(self, said: _Outcomes, request: bus_pb2.SettleRequest) -> list[Told]:
        delays = {failed.token: failed.delay_ms for failed in request.nacks if failed.HasField("delay_ms")}
        return [self._tell(item, verdict, delays.get(item.token)) for item, verdict in said]

    def _tell(self, item: _Item, verdict: Verdict, delay_ms: int | None) -> Told:
        note = Told(
            client=item.over.client,
            group=self.work.group,
            session=item.over.session,
            topic=item.record.topic,
            partition=item.record.partition,
            offset=item.record.offset,
            outcome=verdict,
            at=self.now,
            delay_ms=delay_ms,
        )
        self.history.add(note)
        return note

    async def _extend(self, items: Sequence[_Item], by_ms: int, earlier: Sequence[_Item]) -> None:
        """Ask for more time; without an answer there may be none.

        Args:
            earlier: unsettled records that are not extended. In an ordered partition, the end of their leases
                also ends the leases of the later records.
        """
        request = bus_pb2.SettleRequest()
        for item in items:
            request.extensions.add(token=item.token, by_ms=by_ms)
        started = self.now
        answer = await self._call("Settle", request, bus_pb2.SettleResponse)
        refused = set() if answer is None else {each.token for each in answer.refused}
        ahead = earlier if self.work.ordering == "partition" else ()
        asked, ends = started + self._certain(by_ms / 1000), dict[int, float]()
        for each in ahead:
            ends[each.record.partition] = min(each.over.at, ends.get(each.record.partition, asked))
        for item in items:
            until = ends.get(item.record.partition, asked)
            in_time = self.now < item.over.at
            if answer is None:
                # It may have been heard: then what was asked for before counts no more.
                item.extend(min(item.extended, until))
            elif in_time and item.token not in refused:
                item.renew(self.now, started)
                item.extend(until)

    # -- calls -------------------------------------------------------------------------------

    def _attempts(self) -> Iterator[int]:
        """Count the attempts of a Settle; in the calm, go on until the program is stopped.

        Most addresses may be those of removed brokers. A program that gave up there would leave its records
        until their leases end, and the group would be taken for stuck.
        """
        attempt = 0
        while attempt < _TRIES or (self.settling and not self.stopping):
            yield attempt
            attempt += 1

    async def _rest(self, longest: float) -> None:
        """Wait before a call is repeated; not for long when all is to come to its end."""
        await self.pause(0.0, 0.1 if self.settling else self.rng.choice((0.1, longest)))

    async def _call(self, name: str, request: Any, kind: Any) -> Any:
        """Call any broker; None: there was no answer, or none that helps."""
        return (await self._timed_call(name, request, kind, 0.0))[0]

    async def _timed_call(self, name: str, request: Any, kind: Any, wait: float) -> tuple[Any, float | None]:
        """Call any broker, and return its answer with the time at which it was sent, or None for both."""
        address = self._address
        # In the calm, frequent tries at brokers that are no members would make the group look stuck.
        if not address or (self.rng.random() < _ELSEWHERE and not self.settling):
            address = self.rng.choice(self.front.endpoints)
        channel = self._channels.get(address)
        if channel is None:
            assert self._process is not None
            channel = self._channels[address] = self._process.channel(address)
        call: Any = channel.unary_unary(
            f"/{_SERVICE}/{name}",
            request_serializer=type(request).SerializeToString,
            response_deserializer=kind.FromString,
        )
        try:
            running = call(request, timeout=wait + self.rng.choice((0.05, 0.5, 5.0)))
            answer = await running
        except grpc.aio.AioRpcError as error:
            found: HoldfastError = from_rpc(error, address)
            if isinstance(found, InternalError | InvalidArgumentError):
                raise RuntimeError(f"{name} failed: {found!r}") from error
            self._address = ""
            return None, None
        self._address = address
        return answer, running.sent_at
