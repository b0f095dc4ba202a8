"""Writes and reads the messages of a group member's Subscribe stream."""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import TypeAlias

from holdfast.client.consuming.delivered import Delivered, from_sparse, from_stored
from holdfast.client.consuming.deliveries import Deliveries
from holdfast.client.consuming.fetch_ahead import FetchAhead
from holdfast.client.consuming.group_stream import GroupStream, Stream
from holdfast.client.consuming.in_flight import InFlightRecords, Nack, Slot
from holdfast.client.consuming.lease_clock import MAX_TRUST_SECONDS, PROBE
from holdfast.client.consuming.reused_offsets import ReusedOffsets
from holdfast.client.model.events import (
    AckRefused,
    Assigned,
    Committed,
    Lost,
    Paused,
    ReplayOffered,
    Revoking,
    SubscriptionEvent,
    TopicMissing,
    Welcomed,
)
from holdfast.client.model.types import Acknowledger, Record
from holdfast.client.telemetry.metrics import client_metrics
from holdfast.client.transport.backoff import Backoff
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.failures import from_result
from holdfast.client.transport.feature_level import check_filter_level
from holdfast.common.alarm import Alarm
from holdfast.errors import HistoryChangedError, HoldfastError, LeaseExpiredError, UnavailableError
from holdfast.v1 import bus_pb2

logger = logging.getLogger("holdfast.client.member_stream")

#: Outcomes wait this long to be batched while many records are in flight.
_LINGER_SECONDS = 0.002
_REPLAY_LINGER_SECONDS = 0.05
#: A timer may fire this much too early, because uvloop rounds to milliseconds.
_TIMER_SECONDS = 0.002
_REASONS = {
    bus_pb2.PAUSE_REASON_MAX_UNACKED: "max_unacked",
    bus_pb2.PAUSE_REASON_RETRIES_FULL: "retries_full",
    bus_pb2.PAUSE_REASON_PARKED: "parked",
    bus_pb2.PAUSE_REASON_STORAGE: "storage",
    bus_pb2.PAUSE_REASON_BY_CLIENT: "by_client",
}

#: Removes the cause of a refused join, and returns the definition to join with next, or else None.
OnRefusal: TypeAlias = Callable[[Connection, HoldfastError], Awaitable[bus_pb2.GroupDefinition | None]]


class MemberStream(GroupStream):
    """Tracks a member's deliveries, acks and credits across reconnections.

    ``Membership`` adds the methods that the application calls.

    Args:
        max_in_flight: the maximum number of delivered records that are not settled.
        queues: the application takes records long before it works on them.
        claims_work: after a reconnection, claim the records that the application is working on.
    """

    def __init__(
        self,
        connection: Connection,
        hello: bus_pb2.SubscribeStart,
        *,
        max_in_flight: int,
        give_up_after: float | None,
        timeout: float,
        on_event: Callable[[SubscriptionEvent], None] | None,
        queues: bool = False,
        claims_work: bool = True,
    ) -> None:
        super().__init__(connection, give_up_after=give_up_after, timeout=timeout, on_event=on_event)
        self._hello = hello
        #: This function is called when brokers refuse the member before its first welcome.
        self.on_refusal: OnRefusal | None = None
        #: After such a refusal and until the welcome, the member asks for this definition.
        self._asks_for: bus_pb2.GroupDefinition | None = None
        self._metrics = client_metrics()
        self._max_in_flight = max_in_flight
        self._ahead = FetchAhead(0 if queues else hello.prefetch_bytes)
        self._all_handed = InFlightRecords(in_order=True, claims_work=claims_work)
        #: These acks are not yet applied to the in-flight records.
        self._acks: list[Record] = []
        #: The buffered deliveries, each with its slot and lease.
        self._queue: deque[tuple[Slot, int, Delivered]] = deque()
        self._at = 0  # This many records of the first delivery have been taken.
        self._deliveries = Deliveries(self._all_handed)
        self._reused = ReusedOffsets()
        #: This error is set if a restore of the cluster dropped acks or nacks. The next ``settled()`` raises
        #: it.
        self._dropped: HistoryChangedError | None = None
        self._joined_us = connection.effects.wall_us()
        self._committed: dict[tuple[str, int], int] = {}
        #: Where delivery of each partition began, as the last assignment had it.
        self._starts: dict[tuple[str, int], int] = {}
        self._missing: frozenset[str] = frozenset()
        self._by_transaction = False  # If true, transactions settle the records instead of acks.
        self._paused = self._breaker_is_open = False
        #: The pause state that was last sent on this connection.
        self._paused_there = False
        #: The number of records that may still be taken after ``resume(limit)``. None means no limit.
        self._limit: int | None = None
        #: Records the broker may send before it is granted more.
        self._granted = 0
        #: The member is closing, so it gives new deliveries back.
        self._ending = False
        self._waits_to_leave = False
        self._leaving = False
        #: The slots to name in the next LetGo.
        self._going: list[int] = []
        self._arrived = asyncio.Event()
        self._progress = asyncio.Event()
        self._flush_now = asyncio.Event()
        self._flush_planned = False
        #: The broker allows acks to be collected for this many seconds after the last Settle.
        self._ack_interval = 0.0
        self._last_settle_at = -math.inf
        self._flush_alarm = Alarm(self._flush_now.set)
        #: The number of callers that wait for outcomes to become durable.
        self._awaiting = 0
        #: The last Settle had ``may_wait`` set, which allows the broker to delay storing it.
        self._said_may_wait = False
        self._heartbeat_s = 1.0
        self._said = self._last_heartbeat = 0.0
        self._is_joining = True
        #: The newest lease, and the newest before the last assignment, which may have come from a seek.
        self._last_lease = self._lease_before_seek = 0
        #: The group's limit on a lease's age. With 0, no record is ever overdue.
        self.max_lease_ms = 0
        self.may_begin = self._lease_clock.is_valid
        #: Names this connection in transactions; empty between connections.
        self.session = ""
        #: The group's definition, which is None until the first welcome.
        self.definition: bus_pb2.GroupDefinition | None = None
        self.broker_selects_copies = False
        self.compacted_topics: frozenset[str] = frozenset()

    @property
    def _handed(self) -> InFlightRecords:
        """Return the in-flight records after applying the pending acks, which is 3 times faster in bulk."""
        if self._acks:
            acks, self._acks = self._acks, []
            self._all_handed.ack_all(acks)
        return self._all_handed

    # -- for subclasses ------------------------------------------------------------

    def _owner(self) -> Acknowledger:
        """Return the object that receives the acks and nacks of delivered records."""
        raise NotImplementedError

    def _give_back(self) -> None:
        """Give back the records that the application has not begun."""
        raise NotImplementedError

    # -- to the broker ---------------------------------------------------------------

    def _soon(self) -> None:
        """Schedule a flush of the pending acks, nacks and credits after this turn of the event loop."""
        if not self._flush_planned:
            self._flush_planned = True
            self._loop.call_soon(self._plan)

    def _plan(self) -> None:
        """Flush the pending messages now if few records are in flight; otherwise linger to batch them."""
        if self._collects_acks():
            # Clear the flag, so that a later nack, which must not wait, schedules its own flush.
            self._flush_planned = False
            self._flush_alarm.ring_by(self._last_settle_at + self._ack_interval)
        elif 0 < self._hello.replay.rate * 4 * _REPLAY_LINGER_SECONDS <= self._max_in_flight:
            # The replay's rate limits its speed, not its credits, so lingering longer does not slow it.
            self._loop.call_later(_REPLAY_LINGER_SECONDS, self._flush_now.set)
        elif 2 * self._handed.open < self._max_in_flight:
            # The broker may be waiting for these acks, so lingering would lengthen every round trip.
            self._flush_now.set()
        else:
            self._loop.call_later(_LINGER_SECONDS, self._flush_now.set)

    def _collects_acks(self) -> bool:
        """Tell whether the pending messages can wait for the end of the broker's ack interval."""
        if not self._ack_interval or self._awaiting or self._all_handed.urgent:
            return False
        return self._loop.time() < self._last_settle_at + self._ack_interval

    def _set_ack_interval(self, seconds: float) -> None:
        """Adopt an ack interval, and send the collected acks if it is shorter than the last one."""
        if seconds < self._ack_interval:
            self._flush_now.set()
        self._ack_interval = seconds

    async def _write(self, call: Stream) -> None:
        await self._send(call, self._greeting())
        heartbeat = Alarm(self._flush_now.set)
        try:
            await self._keep_writing(call, heartbeat)
        finally:
            heartbeat.cancel()
            self._flush_alarm.cancel()

    async def _keep_writing(self, call: Stream, heartbeat: Alarm) -> None:
        while True:
            due = self._last_heartbeat + min(self._heartbeat_s / 2, MAX_TRUST_SECONDS / 3)
            if self._stream is call:
                heartbeat.ring_by(due + _TIMER_SECONDS)
            await self._flush_now.wait()
            self._flush_now.clear()
            self._flush_planned = False
            if self._stream is not call:
                continue  # Messages name slots, which exist only after the assignment.
            for request in self._messages():
                await self._send(call, request)
            if self._handed.due and not self._collects_acks():
                self._flush_now.set()
            if self._leaving:
                await self._send(call, bus_pb2.SubscribeRequest(leave=bus_pb2.Leave()))
                await call.done_writing()
                await asyncio.Event().wait()  # The reading task ends the call.
            if self._loop.time() >= due or not (self._lease_clock.is_asking or self.may_begin()):
                await self._send(call, self._heartbeat())

    def _heartbeat(self) -> bus_pb2.SubscribeRequest:
        """Build a heartbeat, which is a probe unless the last probe is still unanswered."""
        self._last_heartbeat = self._loop.time()
        if self._lease_clock.is_asking or not self._lease_clock.timeout:
            return bus_pb2.SubscribeRequest(heartbeat=bus_pb2.Heartbeat())
        self._lease_clock.ask(is_probe=True)
        return bus_pb2.SubscribeRequest(settle=bus_pb2.Settle(number=PROBE, may_wait=True))

    async def _check_cluster(self, timeout: float) -> None:
        if self.definition is None:
            await check_filter_level(self._connection, self._hello.definition, timeout)

    async def _recover(self, error: HoldfastError) -> bool:
        if self.on_refusal is None or self.definition is not None:
            return False
        self._asks_for = self._asks_for or self._hello.definition
        self._asks_for = await self.on_refusal(self._connection, error)
        return self._asks_for is not None

    def _greeting(self) -> bus_pb2.SubscribeRequest:
        """Build the first message of a connection, and reset the credits and the pause that were sent."""
        hello = bus_pb2.SubscribeStart()
        hello.CopyFrom(self._hello)
        if self._asks_for is not None:
            hello.definition.CopyFrom(self._asks_for)
        hello.welcomed = self.definition is not None
        hello.history = self._history_id
        hello.holding.extend(self._handed.disconnect())
        self._granted = 0
        hello.credits = self._grant()
        self._paused_there = False
        self._is_joining, self._last_heartbeat = True, self._loop.time()
        self._lease_clock.ask(is_probe=False)
        return bus_pb2.SubscribeRequest(start=hello)

    def _messages(self) -> Iterator[bus_pb2.SubscribeRequest]:
        """Yield the pending requests, building each kind only after the one before it has been sent."""
        handed = self._handed
        settles = handed.collect(even_empty=self._awaiting > 0 and self._said_may_wait and handed.unconfirmed)
        if settles:
            settles[-1].credits = self._grant()
            self._last_settle_at = self._loop.time()
            self._flush_alarm.cancel()
        for message in settles:
            message.may_wait = self._said_may_wait = not self._awaiting
            yield bus_pb2.SubscribeRequest(settle=message)
        if self._going:
            yield bus_pb2.SubscribeRequest(let_go=bus_pb2.LetGo(slots=self._going))
            self._going = []
        # A Leave pauses delivery too, so a leaving member sends a pause only if it still gives records back.
        idle = self._waits_to_leave and not settles
        if self._paused_there != self._paused and not (self._leaving or idle):
            self._paused_there = self._paused
            pause = bus_pb2.PauseRequest(paused=self._paused, breaker=self._paused and self._breaker_is_open)
            yield bus_pb2.SubscribeRequest(pause=pause)
            self._granted = 0  # A pause cancels the credits.
        if self._granted > self._max_in_flight and self._hello.key_runs:
            # A handler's prefetch has shrunk, and only a pause takes credits back.
            yield bus_pb2.SubscribeRequest(pause=bus_pb2.PauseRequest(paused=True))
            yield bus_pb2.SubscribeRequest(pause=bus_pb2.PauseRequest(paused=False))
            self._granted = 0
        granted, taken = self._grant(), self._ahead.told()
        if granted or taken:
            yield bus_pb2.SubscribeRequest(credit=bus_pb2.Credit(records=granted, taken=taken))

    def _grant(self) -> int:
        """Return how many more records the broker may send, and count them as granted."""
        if self._paused:
            return 0
        room = self._max_in_flight - self._handed.open
        if self._limit is not None:
            # Buffered records that will never begin, such as those of a broken connection, do not count.
            room = min(room, self._limit - self._handed.unbegun)
        granted = max(0, room - self._granted)
        self._granted += granted
        return granted

    async def _send(self, call: Stream, request: bus_pb2.SubscribeRequest) -> None:
        await call.write(request)
        self._said = self._loop.time()

    # -- from the broker ---------------------------------------------------------------

    async def _read(self, call: Stream, backoff: Backoff) -> None:
        while True:
            response = await call.read()
            if not isinstance(response, bus_pb2.SubscribeResponse):
                if self._leaving:
                    return
                raise UnavailableError("the broker ended the subscription")
            self._heard = now = self._loop.time()
            if self._stood_still(now) and not response.HasField("heartbeat"):
                await self._check_leader()
                self._turned = self._loop.time()
            kind = self._hear(response)
            if kind == "assignment":
                self._connected(call, backoff)
                self._flush_now.set()
            elif kind == "delivery" and not self._granted:
                # Send the credits that the broker awaits before the next read, which costs 5% of a round
                # trip.
                await asyncio.sleep(0)  # The application runs.
                await asyncio.sleep(0)  # The writing task runs.

    def _hear(self, response: bus_pb2.SubscribeResponse) -> str | None:
        """Handle a message from the broker, and return its kind."""
        kind: str | None = response.WhichOneof("kind")
        if kind == "delivery":
            self._take(response.delivery)
        elif kind == "settled":
            self._confirmed(response.settled)
        elif kind == "committed":
            self._commit(response.committed)
        elif kind == "welcome":
            self._welcome(response.welcome)
        elif kind == "assignment":
            self._assign(response.assignment)
        elif kind == "revoking":
            self._revoke(response.revoking)
        elif kind == "paused":
            paused = response.paused
            reason = _REASONS.get(paused.reason, "")
            self._tell(Paused(paused.topic, paused.partition, paused.paused, reason, paused.offset))
        elif kind == "notice" and response.notice.reason in (
            "FILTER_FAILS",
            "ARCHIVE_UNREADABLE",
            "DELETION_SKIPPED",
            "START_REMOVED",
            "RECORDS_MISSED",
            "STORAGE_FULL",
        ):
            logger.warning("group %s: %s", self._hello.group, response.notice.text)
        elif kind == "replay":
            self._tell(ReplayOffered(response.replay.name, response.replay.id, response.replay.rate))
        return kind

    def _disconnected(self) -> None:
        self._going = []
        self._ahead.disconnected()
        self.session = ""
        if not self._handed.settled_before:
            self._queue.clear()
            self._at = 0

    def _start_afresh(self) -> None:
        if self.definition is None:
            return  # No broker has welcomed the member, so it has no offsets.
        dropped = self._handed.forget()
        self._reused.history_changed()
        self._committed, self._starts = {}, {}
        for start in (self._hello.initial, self._hello.definition.start):
            if start.WhichOneof("position") == "latest":
                # The backup may lack the group, and "latest" would skip the records published since the join.
                start.time_us = self._joined_us
        self._tell_lost()
        for place, offsets in dropped.items():
            self._refuse_outdated(*place, offsets[0], offsets[-1])
        self._tell(Assigned(0, {}))
        self._progress.set()

    def _refuse_outdated(self, topic: str, partition: int, first: int, last: int) -> None:
        """Report that outcomes of an earlier history's records do not count."""
        self._dropped = self._connection.history.error(
            "acks and nacks of earlier records do not count; the group continues from its restored position"
        )
        self._tell(AckRefused(topic, partition, first, last, self._dropped))

    def _is_idle(self) -> bool:
        return not self._handed.open and not self._hello.lets_go

    def _wake(self) -> None:
        self._arrived.set()
        self._progress.set()

    def _welcome(self, welcome: bus_pb2.Welcome) -> None:
        self.session = welcome.session
        self.broker_selects_copies = welcome.selects_copies
        self.definition, self._asks_for = welcome.definition, None
        self._heartbeat_s = welcome.heartbeat_ms / 1000
        self._handed.in_order = welcome.definition.ordering == bus_pb2.ORDERING_PARTITION
        self._by_transaction = welcome.definition.semantics == bus_pb2.SEMANTICS_EXACTLY_ONCE
        once = welcome.definition.semantics == bus_pb2.SEMANTICS_AT_MOST_ONCE
        if self._handed.settled_before != once:  # Semantics never change, so this is a new group.
            self._handed.settled_before, self._handed.open = once, 0
            self._queue.clear()
            self._at = 0
        self._handed.welcome(welcome.kept)
        if not self._hello.plain:
            self._tell(Welcomed(welcome.member_id, welcome.note))

    def _assign(self, assignment: bus_pb2.Assignment) -> None:
        self._set_ack_interval(0.0)
        if assignment.heartbeat_ms:  # Older brokers do not set this field.
            self._heartbeat_s = assignment.heartbeat_ms / 1000
        self.compacted_topics = frozenset(assignment.compacted_topics)
        self._handed.assign(assignment.partitions)
        self._tell_lost()
        self._lease_clock.set_timeout(self._lease_timeout())
        if self.definition is not None and 0 < self._lease_clock.timeout < math.inf:
            told = assignment if assignment.HasField("max_lease_ms") else self.definition
            self.max_lease_ms = told.max_lease_ms
        self._lease_before_seek = self._last_lease
        if self._is_joining:
            self._last_lease, self._lease_before_seek = 0, -1
            self._is_joining = False
            self._renew_leases()
        missing = frozenset(assignment.missing_topics)
        for topic in sorted(missing - self._missing):
            logger.warning("group %s: topic %r does not exist; waiting for it", self._hello.group, topic)
            self._tell(TopicMissing(topic))
        self._missing = missing
        starts = {(part.topic, part.partition): part.start_offset for part in assignment.partitions}
        self._starts = starts
        self._progress.set()
        self._soon()
        fences = {(part.topic, part.partition): part.fence for part in assignment.partitions}
        self._tell(Assigned(assignment.generation, starts, fences))

    def _lease_timeout(self) -> float:
        # A broker of release 0.1 names no timeout, and answers no probe.
        answers = self.definition is not None and self.definition.ack_timeout_ms
        if self._handed.settled_before or not (answers and self._connection.effects.checks_leases):
            return 0.0
        # A change of the ack timeout reaches a member only as a new heartbeat interval.
        return math.inf if self._hello.plain else 3 * self._heartbeat_s

    def _renew_leases(self) -> None:
        if not self.may_begin():
            self._wake()
        self._lease_clock.confirm()

    def _revoke(self, revoking: bus_pb2.Revoking) -> None:
        self._set_ack_interval(0.0)
        numbers = set(revoking.slots)
        released = Nack(bus_pb2.NACK_KIND_RELEASE)
        for slot, offset in list(self._handed.waiting()):
            if slot.number in numbers:
                self._handed.nack(*slot.place, offset, released)
        self._soon()
        places = tuple(slot.place for slot in self._handed.slots.values() if slot.number in numbers)
        self._tell(Revoking(places, revoking.within_ms / 1000))

    def _take(self, delivery: bus_pb2.Delivery) -> None:
        self._set_ack_interval(delivery.ack_interval_ms / 1000)
        # Committed offsets are applied first, so that a caller that waits for an ack sees them.
        if delivery.HasField("committed"):
            self._commit(delivery.committed)
        if delivery.HasField("settled"):
            self._confirmed(delivery.settled)
        source = self._deliveries.begin(self._owner())
        source.sent_us, source.has_backlog = self._lease_clock.sent_us(), delivery.has_backlog
        self._last_lease = delivery.lease
        parts = []
        for stored in delivery.batches[:]:
            self._ahead.came(len(data := stored.batch))
            slot = self._handed.by_place.get((stored.topic, stored.partition))
            number = 0 if slot is None else slot.number
            parts.append(((stored.topic, stored.partition), number, from_stored(stored, data, source)))
        for sparse in delivery.sparse[:]:
            self._ahead.came(len(data := sparse.batch))
            slot = self._handed.slots.get(sparse.slot)
            place = ("", 0) if slot is None else slot.place
            parts.append((place, sparse.slot, from_sparse(place, sparse, data, source)))
        if self._hello.key_runs and not self._all_handed.in_order:
            parts.sort(key=lambda part: part[0])  # Brokers assume this order to find a crash's suspects.
        for _, number, delivered in parts:
            self._enqueue(number, delivery.lease, delivered)

    def _enqueue(self, slot_number: int, lease: int, delivered: Delivered) -> None:
        count = len(delivered.offsets)
        self._granted = max(0, self._granted - count)
        if self._metrics is not None:
            self._metrics.received(delivered.topic, self._hello.group, self._server, count)
        # A plain subscriber is resent its records on reconnection. An ack of the earlier copy still counts.
        anew = self._handed.without_unclaimed(slot_number, delivered.offsets)
        slot = self._handed.deliver(slot_number, lease, delivered.offsets)
        if slot is None:
            self._soon()
            return
        if not self._handed.settled_before:
            self._deliveries.add(slot.place, anew)
            self._reused.delivered(slot.place, delivered)
        if self._handed.lost:
            self._tell_lost()
        if slot.acked:
            self._soon()  # Redelivered records that were already handled have just been acknowledged.
        self._queue.append((slot, lease, delivered))
        if self._ending:
            # Earlier records were given back, and these must not overtake them.
            self._give_back()
        self._arrived.set()

    def _confirmed(self, settled: bus_pb2.Settled) -> None:
        numbers = settled.number, *settled.also
        places = self._handed.places_of(numbers) if settled.refusals else {}
        for refusal in settled.refusals:
            if refusal.error.reason == LeaseExpiredError.reason and refusal.lease > self._lease_before_seek:
                self._handed.came_late(numbers, refusal.slot, refusal.first_offset, refusal.last_offset)
        for number in numbers:
            self._handed.settled(number)
        self._progress.set()
        for refusal in settled.refusals:
            if refusal.slot not in places:
                continue  # The refusal is for an extension of a record already reported as Lost.
            topic, partition = places[refusal.slot]
            error = from_result(refusal.error)
            refused = AckRefused(topic, partition, refusal.first_offset, refusal.last_offset, error)
            logger.debug("group %s: %s", self._hello.group, refused)
            self._tell(refused)
        if PROBE in numbers:
            if self._handed.open and self._lease_clock.may_have_expired():
                # Reconnect, because only a Welcome lists the records that this member still holds.
                text = "this member's leases may have run out during a pause or an outage; it joins again"
                logger.warning("group %s: %s", self._hello.group, text)
                raise UnavailableError(text)
            self._renew_leases()

    def _commit(self, committed: bus_pb2.Committed) -> None:
        offsets = {(part.topic, part.partition): part.offset for part in committed.offsets}
        self._committed.update(offsets)
        self._reused.committed(offsets)
        self._progress.set()
        self._tell(Committed(offsets))

    def _tell_lost(self) -> None:
        lost, self._handed.lost = self._handed.lost, []
        for place in lost:
            self._tell(Lost(*place))
