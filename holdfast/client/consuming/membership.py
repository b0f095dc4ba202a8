"""Consumes records as a member of a defined group, with acks, nacks, parks and leases."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable, Iterator
from functools import partial
from itertools import islice
from types import TracebackType
from typing import Self

from holdfast.client.consuming.deliveries import break_run
from holdfast.client.consuming.in_flight import Nack
from holdfast.client.consuming.iterators import Chained
from holdfast.client.consuming.member_stream import MemberStream
from holdfast.client.consuming.readers import Readers
from holdfast.client.model.delivery import SUBSCRIPTION_FIELD, Delivery
from holdfast.client.model.events import AckRefused, SubscriptionEvent
from holdfast.client.model.handler_errors import MAX_DELAY
from holdfast.client.model.inputs import MAX_IN_FLIGHT, check_count, check_least
from holdfast.client.model.times import Duration, seconds_of, to_seconds
from holdfast.client.model.types import Record
from holdfast.client.telemetry.metrics import client_metrics
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.tasks import settle
from holdfast.common.log_limit import LogLimit
from holdfast.errors import (
    ClosedError,
    DeadlineExceededError,
    FailedPreconditionError,
    HoldfastError,
    InvalidArgumentError,
    LeaseExpiredError,
    TransactionRequiredError,
)
from holdfast.v1 import bus_pb2

logger = logging.getLogger("holdfast.client.membership")


class _Done:
    """Completes at once when awaited. One instance serves all acknowledgements."""

    def __await__(self) -> Generator[None, None, None]:
        return iter(())  # type: ignore[return-value]


NOTHING: Awaitable[None] = _Done()


class Membership(MemberStream):
    """Yields the records of a defined group, as an async iterator. Made by ``Client.join``.

    Answer each record with ``ack``, ``nack``, ``park``, ``reject`` or ``release``, in any order and from
    any task of this loop. All take effect at once, awaited or not; ``settled()`` waits until they are
    durable. The member keeps its leases while the process lives and its event loop runs. It leaves its group
    by itself when the application no longer refers to it or iterates over it.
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
        on_end: Callable[[Membership], None],
        queues: bool = False,
        claims_work: bool = True,
    ) -> None:
        super().__init__(
            connection,
            hello,
            max_in_flight=max_in_flight,
            give_up_after=give_up_after,
            timeout=timeout,
            on_event=on_event,
            queues=queues,
            claims_work=claims_work,
        )
        #: Iterating acknowledges each record when the next one is asked for.
        self.auto_ack = False
        self._on_end = on_end
        self._refusal_lines = LogLimit(1)
        self.readers = Readers()
        #: The real member object, even if ``self`` is the application's handle (see ``readers.py``).
        self._itself = self
        self._unread_leave: asyncio.Task[None] | None = None
        self._runner = self._begin()

    @property
    def group(self) -> str:
        """Return the group's name."""
        return self._hello.group

    @property
    def replay(self) -> str | None:
        """Return the name of the replay whose records this member gets. With None, it gets live records."""
        return self._hello.replay.name or None

    @property
    def member_id(self) -> str:
        """Return the id by which the group knows this member, across reconnections."""
        return self._hello.member_id

    @property
    def in_order(self) -> bool:
        """Tell whether the group is ordered by partition, where a failure takes back later records."""
        return self._handed.in_order

    @property
    def settled_before(self) -> bool:
        """Tell whether records are settled before delivery (at_most_once), so unhandled ones are lost."""
        return self._handed.settled_before

    @property
    def assignment(self) -> frozenset[tuple[str, int]]:
        """Return the (topic, partition) pairs that are assigned to this member now."""
        return frozenset(self._handed.by_place)

    @property
    def by_place(self) -> bool:
        """Tell whether transactions must name this member's records by place, not by lease.

        That holds only for a ``Subscription`` that is closed, or whose leader runs release 0.1.
        """
        return False

    def _owner(self) -> Membership:
        return self._itself

    def handle_among(self, members: set[Membership]) -> Self:
        """Add this member to those of its client, and return the application's handle for it."""
        for other in members:
            other.readers.replaced |= other.group == self.group
        members.add(self)
        return self.readers.handle_of(self)

    def _check_readers(self, now: float) -> None:
        handed = self._handed
        working = not handed.settled_before and handed.open > handed.unbegun
        if self._unread_leave is None and not self._ending and self.readers.are_gone(now, working=working):
            logger.warning(
                "group %s: a member leaves, because the program no longer reads from it and has not closed "
                "it; records that it has not settled are delivered again",
                self.group,
            )
            self._unread_leave = self._loop.create_task(self._leave_unread())
            if (metrics := client_metrics()) is not None:
                metrics.member_abandoned(self.group)

    async def _leave_unread(self) -> None:
        try:
            await self.close()
        except HoldfastError as error:
            logger.warning(
                "group %s: the member left without an answer of the brokers: %s", self.group, error
            )

    # -- the application's side --------------------------------------------------

    def __aiter__(self) -> AsyncIterator[Record]:
        return Chained(self._itself._next_records, owner=self)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def _next_records(self) -> Iterator[Record] | None:
        return self._buffered_records() if (self._queue and self.may_begin()) or await self._more() else None

    def _buffered_records(self) -> Iterator[Record]:
        queue, may_begin = self._queue, self.may_begin
        while queue and may_begin():
            if self._limit is None and not (self._handed.settled_before or self.max_lease_ms):
                # This loop inlines ``take_one``, to save two calls per record.
                slot, lease, delivered = front = queue[0]
                records, offsets = delivered.records, delivered.offsets
                at, held, waits = self._at, slot.open, lease << 1
                begun = waits | 1
                for record, offset in zip(islice(records, at, None), islice(offsets, at, None), strict=True):
                    self._at = at = at + 1
                    if held.get(offset) != waits:
                        continue  # The record was taken from this member.
                    held[offset] = begun
                    yield record
                    if self.auto_ack:
                        self.ack(record)
                    if self._at != at or queue[0] is not front or self._limit is not None or not may_begin():
                        break  # Another task took records, the connection broke, or the process paused.
                else:
                    queue.popleft()
                    self._at = 0
                continue
            one = self.take_one()
            if one is not None:
                yield one
                if self.auto_ack:
                    self.ack(one)

    async def take(self, limit: int) -> list[Record]:
        """Wait for records and return up to ``limit``; an empty list means that the member is closed.

        In a group ordered by partition, a failed record also takes back the later records of its partition,
        even those that were already returned.

        Raises:
            InvalidArgumentError: ``limit`` is less than 1.
            HoldfastError: the membership failed.
        """
        check_least(limit)
        while True:
            taken: list[Record] = []
            while len(taken) < limit and (some := self._take_some(limit - len(taken))):
                taken += some
            if taken or not await self._more():
                return taken

    def _take_some(self, most: int) -> list[Record]:
        """Take up to ``most`` buffered records, all from one delivery."""
        if self._queue and self._limit is None and not self.max_lease_ms and self.may_begin():
            slot, lease, delivered = self._queue[0]
            end = min(self._at + most, len(delivered.offsets))
            if self._at < end and self._handed.begin_all(slot, delivered.offsets[self._at : end], lease):
                some = delivered.records[self._at : end]
                self._at = end
                if self._handed.settled_before:
                    self._soon()
                return some
        # A record was taken from this member, or a limit applies, so each record needs its own check.
        record = self.take_one()
        return [] if record is None else [record]

    def take_one(self) -> Record | None:
        """Take the next buffered record without waiting; return None if there is none."""
        queue, begin = self._queue, self._handed.begin
        while queue and self.may_begin():
            slot, lease, delivered = queue[0]
            at = self._at
            if at == len(delivered.offsets):
                queue.popleft()
                self._at = 0
                continue
            self._at = at + 1
            record = delivered.records[at]
            if begin(slot, record.offset, lease):
                if self.max_lease_ms and self.is_overdue(record):
                    self.release_overdue(record)
                    continue
                if self._limit is not None:
                    self._limit -= 1
                if self._handed.settled_before:
                    self._soon()  # No outcome will follow, so the credit is granted now.
                return record
            break_run(record)
        return None

    def is_overdue(self, record: Record) -> bool:
        """Tell whether a record has been here for the group's longest lease. Safe to call from any thread."""
        if not self.max_lease_ms or type(source := record[SUBSCRIPTION_FIELD]) is not Delivery:
            return False
        return self._connection.effects.wall_us() - source.sent_us >= self.max_lease_ms * 1000

    def release_overdue(self, record: Record) -> None:
        """Give an overdue record back, with a warning."""
        if self._refusal_lines.allows(self._loop.time()):
            logger.warning("group %s: gives back records that have waited here for max_lease", self.group)
        self.release(record)

    async def wait_for_leases(self) -> bool:
        """Wait until ``may_begin`` is true; return False if the member is closed first."""
        while not self.may_begin():
            if not await self._more():
                return False
        return True

    async def _more(self) -> bool:
        """Wait until records may have arrived; return False if the member is closed."""
        if self._closing or self._failure is not None:
            # Without this yield, a program that asks in a loop would block all tasks, even its shutdown.
            await asyncio.sleep(0)
        if self._failure is not None:
            raise self._failure
        if self._closing:
            return False
        is_due = self._flush_planned and not (self._handed.open or self._collects_acks())
        if self._ahead.waits() or is_due or not self.may_begin():
            self._flush_now.set()
        self._arrived.clear()
        await self._arrived.wait()
        return True

    def ack(self, record: Record) -> Awaitable[None]:
        """Acknowledge a record as handled.

        Raises:
            TransactionRequiredError: the group is an exactly-once one; the record stays as it was.
        """
        # This method runs for every record, so cheap tests guard its calls.
        if self._by_transaction:
            self.check_ack()
        if (self._reused.earlier_ends or self._deliveries.latest) and self._refuses(record):
            return NOTHING
        self._acks.append(record)
        if not self._flush_planned:
            self._soon()
        return NOTHING

    def ack_through(self, record: Record) -> Awaitable[None]:
        """Acknowledge this record and all earlier ones of its partition. Raises the errors of ``ack``."""
        self.check_ack()
        if not self._refuses(record) and self._handed.ack_through(
            record.topic, record.partition, record.offset, partial(self._deliveries.was_redelivered, record)
        ):
            self._soon()
        return NOTHING

    def check_ack(self) -> None:
        """Check that the group accepts acks.

        Raises:
            TransactionRequiredError: the group is exactly-once. The broker would refuse acks, and leave the
                records with this member, which would have forgotten them.
        """
        if self._by_transaction:
            raise TransactionRequiredError(
                "records of an exactly-once group are settled by a transaction that consumes them"
            )

    def nack(self, record: Record, delay: Duration | None = None, error: str = "") -> Awaitable[None]:
        """Report a failed attempt, so that the record is retried or given up. See ``Record.nack``."""
        check_said(delay, error)
        return self._nack(record, Nack(bus_pb2.NACK_KIND_RETRY, _milliseconds(delay), error))

    def park(self, record: Record, delay: Duration | None = None, error: str = "") -> Awaitable[None]:
        """Set a record aside without charging an attempt. See ``Record.park``."""
        check_said(delay, error)
        return self._nack(record, Nack(bus_pb2.NACK_KIND_PARK, _milliseconds(delay), error))

    def reject(self, record: Record, error: str = "") -> Awaitable[None]:
        """Give a record up without further attempts. See ``Record.reject``."""
        check_said(None, error)
        return self._nack(record, Nack(bus_pb2.NACK_KIND_REJECT, None, error))

    def release(self, record: Record) -> Awaitable[None]:
        """Give a record back without charging an attempt. See ``Record.release``."""
        return self._nack(record, Nack(bus_pb2.NACK_KIND_RELEASE))

    def extend(self, record: Record, seconds: Duration) -> Awaitable[None]:
        """Extend a record's lease to ``seconds`` from now. See ``Record.extend``."""
        check_said(seconds, field="seconds")
        by_ms = _milliseconds(seconds) or 0
        if not (self.is_outdated(record) or self._refuses(record)) and self._handed.extend(
            record.topic, record.partition, record.offset, by_ms
        ):
            self._soon()
        return NOTHING

    def _nack(self, record: Record, nack: Nack) -> Awaitable[None]:
        break_run(record)
        if self._handed.settled_before:
            error = FailedPreconditionError("records of an at-most-once group are settled before they come")
            self._tell(AckRefused(record.topic, record.partition, record.offset, record.offset, error))
        elif not self._refuses(record) and self._handed.nack(
            record.topic, record.partition, record.offset, nack
        ):
            self._soon()
            self._tell_lost()
        return NOTHING

    def is_outdated(self, record: Record) -> bool:
        """Tell whether a record was delivered before the cluster was restored, and not again since."""
        return self._history_changes != self._connection.history.changes or self._reused.is_outdated(record)

    def _refuses(self, record: Record) -> bool:
        """Refuse an ack or nack for an earlier history or an earlier delivery; return True if refused."""
        if self._reused.earlier_ends and self._reused.is_outdated(record):
            self._refuse_outdated(record.topic, record.partition, record.offset, record.offset)
            return True
        if not self._deliveries.was_redelivered(record, record.offset):
            return False
        error = LeaseExpiredError(
            f"the record at {record.topic}[{record.partition}]@{record.offset} was delivered again, so a "
            "call for its earlier delivery does not count; settle the record that came last"
        )
        if self._refusal_lines.allows(self._loop.time()):
            logger.warning("group %s: %s", self.group, error)
        self._tell(AckRefused(record.topic, record.partition, record.offset, record.offset, error))
        return True

    def lease(self, record: Record) -> tuple[int, int] | None:
        """Return a record's slot and lease for a transaction, or None if this member does not hold it."""
        if self._deliveries.was_redelivered(record, record.offset):
            return None
        return self._handed.lease(record.topic, record.partition, record.offset)

    def consumed(self, records: Iterable[Record]) -> None:
        """Note that a transaction has settled these records."""
        for record in records:
            if not self._reused.is_outdated(record):
                self._handed.consumed(record.topic, record.partition, record.offset)
        self._soon()

    def pause(self, *, breaker: bool = False) -> None:
        """Stop deliveries until ``resume``. Buffered records can still be taken.

        Args:
            breaker: the group's diagnosis names an open circuit breaker as the reason.
        """
        if not self._paused:
            self._paused, self._breaker_is_open = True, breaker
            self._flush_now.set()

    def resume(self, limit: int | None = None) -> None:
        """Resume deliveries; with a ``limit``, ask for only that many records until the next call."""
        self._limit = limit
        self._paused = False
        self._flush_now.set()

    def set_max_in_flight(self, count: int) -> None:
        """Change the ``max_in_flight`` of ``join``. Records that were already requested still arrive."""
        check_count(count, "max_in_flight", MAX_IN_FLIGHT)
        self._max_in_flight = count
        self._flush_now.set()

    def let_go(self, topic: str, partition: int) -> None:
        """Allow the handover of a partition that is being revoked, if the member joined with ``lets_go``."""
        slot = self._handed.by_place.get((topic, partition))
        if slot is not None:
            self._going.append(slot.number)
            self._flush_now.set()

    def release_waiting(self) -> int:
        """Release the records that the application has not begun, and return their number.

        In an at-most-once group they cannot be released, and are logged as lost.
        """
        waiting = [(slot.place, offset) for slot, offset in self._handed.waiting()]
        released = Nack(bus_pb2.NACK_KIND_RELEASE)
        for place, offset in waiting:
            self._handed.nack(*place, offset, released)
        if self._handed.settled_before and self._handed.open:
            logger.warning(
                "%d records of group %s are lost: at_most_once settled them before they came, and they "
                "were not taken before the end; a smaller max_in_flight loses fewer",
                self._handed.open,
                self.group,
            )
            self._handed.open = 0
        self._queue.clear()
        self._at = 0
        if waiting:
            self._soon()
        return len(waiting)

    async def settled(self, timeout: Duration | None = None) -> None:
        """Wait until all acks and nacks so far are durable on a majority, or refused.

        Raises:
            DeadlineExceededError: not within ``timeout`` seconds.
            HistoryChangedError: the cluster was restored, and some of them do not count. The member
                continues.
            HoldfastError: the membership failed.
        """
        await self._until_confirmed(timeout)
        dropped, self._dropped = self._dropped, None
        if dropped is not None:
            raise dropped.copy()

    async def _until_confirmed(self, timeout: Duration | None = None) -> None:
        self._flush_now.set()
        self._awaiting += 1
        try:
            async with asyncio.timeout(to_seconds(timeout, self._timeout)):
                while self._handed.unconfirmed:
                    if self._failure is not None:
                        raise self._failure
                    if self._closing:
                        raise ClosedError("the membership has been closed")
                    self._progress.clear()
                    await self._progress.wait()
        except TimeoutError:
            raise DeadlineExceededError("acks and nacks did not become durable in time") from None
        finally:
            self._awaiting -= 1

    @property
    def committed(self) -> dict[tuple[str, int], int]:
        """Return the group's durable offsets as last reported, by (topic, partition).

        Unless the group is ordered by partition, a member learns only the offsets of partitions in which it
        has settled records.
        """
        return dict(self._committed)

    async def close(self) -> None:
        """Release the buffered records, wait until acks and nacks are durable, and leave the group.

        Raises:
            DeadlineExceededError: acks or nacks did not become durable in time; those records come again.
        """
        if self._closing:
            return
        try:
            # A member that brokers have refused so far has nothing to settle, and no group to leave.
            if self._failure is None and self._asks_for is None:
                handed = self._handed
                idle = not (handed.open or handed.unconfirmed or handed.settled_before)
                self.pause()
                self._ending = True
                self._give_back()
                await self._until_confirmed()
                if self.by_place:
                    return
                await self._leave(in_turn=idle)
        finally:
            await self.abandon()

    async def _leave(self, *, in_turn: bool) -> None:
        """Send a Leave when the client's throttle allows it, and wait until the broker ends the stream.

        After a Leave, other members get the partitions without waiting for this one to come back.


        Args:
            in_turn: wait for the client's other leaving members. It is false if the member holds records that
                others wait for, or would lose at-most-once records while it waits.
        """
        until = self._loop.time() + self._timeout
        self._waits_to_leave = True
        async with self._connection.leaving.slot(self._timeout / 2 if in_turn else 0):
            self._leaving = True
            self._flush_now.set()
            await asyncio.wait([self._runner], timeout=until - self._loop.time())

    def _give_back(self) -> None:
        self.release_waiting()

    async def abandon(self) -> None:
        """End the stream at once, without a Leave. Unsettled records are delivered again."""
        self._closing = True
        self._queue.clear()
        self._at = 0
        self._wake()
        self._on_end(self._itself)
        self._runner.cancel()
        await settle([self._runner])


def check_said(seconds: Duration | None, error: str = "", *, field: str = "delay") -> None:
    """Check the duration and the error text of a nack or an extension, so that neither ends the stream.

    Raises:
        InvalidArgumentError: ``seconds`` is more than seven days, or ``error`` is not a string.
    """
    seconds = seconds_of(seconds, field)
    if seconds is not None and not seconds <= MAX_DELAY:
        raise InvalidArgumentError(
            f"{field} is {seconds!r}: up to {MAX_DELAY:.0f} are allowed", metadata={"field": field}
        )
    if not isinstance(error, str):
        raise InvalidArgumentError(
            f"error must be text, not {type(error).__name__}: give str(error)", metadata={"field": "error"}
        )


def _milliseconds(seconds: Duration | None) -> int | None:
    return None if seconds is None else round(max(seconds_of(seconds, "delay"), 0.0) * 1000)
