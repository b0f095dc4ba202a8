"""Publishes records and settles consumed ones in a transaction: all of them, or none."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from types import TracebackType
from typing import Protocol, TypeGuard

from holdfast.client.model.encoding import Value, to_value
from holdfast.client.model.inputs import (
    HeadersInput,
    Key,
    not_a_topic,
    to_headers,
    to_idempotency_key,
    to_key,
)
from holdfast.client.model.timers import Delayed, delayed_of, to_record, to_text
from holdfast.client.model.times import Duration, Time, duration_us, to_us
from holdfast.client.model.types import Ack, Record
from holdfast.client.telemetry.publish_spans import TransactionSpans
from holdfast.client.transport.connection import Connection, Tries
from holdfast.client.transport.shared_requests import method_for
from holdfast.common.offset_runs import runs_of
from holdfast.common.trace_context import sampled_context
from holdfast.errors import (
    AlreadySettledError,
    DeadlineExceededError,
    FailedPreconditionError,
    FencedError,
    HistoryChangedError,
    HoldfastError,
    InvalidArgumentError,
    LeaseExpiredError,
    NoLeaderError,
    NotDeliveredError,
    OutcomeUnknownError,
    TransactionRefusedError,
    TransactionTooLargeError,
)
from holdfast.text.arguments import parsing
from holdfast.text.positions import parse_due
from holdfast.v1 import bus_pb2

#: Brokers accept at most this many bytes of keys, values and headers in one transaction.
MAX_BYTES = 16 << 20
#: Retries end after this time, because brokers remember a transaction's result for only a minute.
_LONGEST_SECONDS = 50.0
#: Each round of attempts lasts this long. Every round reads the leases anew, as a new leader changes them.
_ROUND_SECONDS = 2.0
_RECONNECT_SECONDS = 0.05
#: If the leader does not know the member's session, that leader is probably new. The commit then waits this
#: long for the member to notice and rejoin.
_NOTICE_SECONDS = 3.0

#: These errors mean that another member now holds the records, or has settled them.
_REFUSED = (AlreadySettledError, FencedError, LeaseExpiredError, NotDeliveredError)


class PartWithdrawnError(Exception):
    """Says that a merged transaction will never commit, because the caller of one part has given up."""


class Consumer(Protocol):
    """Delivers the records that a transaction consumes."""

    @property
    def group(self) -> str: ...

    def consumed(self, records: Iterable[Record]) -> None:
        """Note that a transaction has settled these records."""
        ...

    def is_outdated(self, record: Record) -> bool:
        """Tell whether the record belongs to an earlier history of the cluster."""
        ...


class Leaseholder(Consumer, Protocol):
    """Stands for a member that leases its records, so that a transaction names the leases."""

    @property
    def session(self) -> str:
        """Names the present connection; empty between two."""
        ...

    @property
    def failure(self) -> HoldfastError | None:
        """Return the error with which the member has ended, if any."""
        ...

    def lease(self, record: Record) -> tuple[int, int] | None:
        """Return the partition alias and the lease under which this member holds a record, or None."""
        ...

    def release(self, record: Record) -> object:
        """Give the record back untouched."""
        ...


#: A member, its record, and the session and lease under which the member holds the record.
_Lease = tuple[Leaseholder, Record, tuple[str, tuple[int, int] | None]]


class LeaselessConsumer(Consumer, Protocol):
    """Stands for a member without leases, so that a transaction names the places of its records."""

    def fence(self, topic: str, partition: int) -> int:
        """Return the fence at which this member became the partition's owner, or 0 if it is unknown."""
        ...


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """Says what a transaction did.

    Attributes:
        acks: the positions of the records, in the order of the calls of ``publish``.
        delayed: the delayed records, in the order of the calls of ``publish_later``.
        cancelled: for each call of ``cancel_delayed``, whether a record of that name was waiting.
    """

    acks: tuple[Ack, ...]
    delayed: tuple[Delayed, ...] = ()
    cancelled: tuple[bool, ...] = ()


class Transaction:
    """Publishes and settles records atomically. Get one with ``async with Client.transaction()``.

    The client sends the transaction at the end of the block, unless the block raises an exception.
    """

    def __init__(
        self,
        connection: Connection,
        transaction_id: bytes,
        spans: TransactionSpans,
        wall_us: Callable[[], int],
        timeout: float,
        *,
        refuse_partial_repeat: bool = False,
    ) -> None:
        self._connection = connection
        self._spans = spans
        self._wall_us = wall_us
        self._timeout = min(timeout, _LONGEST_SECONDS)
        self._request = bus_pb2.TransactRequest(
            transaction_id=transaction_id, refuse_partial_repeat=refuse_partial_repeat
        )
        self._topics: dict[str, bus_pb2.TopicRecords] = {}
        #: The topic of each published record, and the record's number among that topic's records.
        self._order: list[tuple[str, int]] = []
        self._bytes = self._sampled = 0
        self._consumed: dict[int, tuple[Consumer, dict[tuple[str, int, int], Record]]] = {}
        self._result: TransactionResult | None = None
        self._over = self._has_failed = False
        #: The transactions that are merged into this one.
        self._parts: Sequence[Transaction] = ()
        #: The loop's time at which the commit gives up. With 0, the timeout begins with the first attempt.
        self._deadline = 0.0
        #: The function that sends the transaction. The client and the runner set one that merges commits.
        self._sender: Callable[[Transaction], Awaitable[TransactionResult]] = Transaction._send

    @property
    def result(self) -> TransactionResult:
        """Return the result of the committed transaction.

        Raises:
            FailedPreconditionError: the transaction is not committed.
        """
        if self._result is None:
            raise FailedPreconditionError("the transaction is not committed")
        return self._result

    def publish(
        self,
        topic: str,
        value: Value,
        key: Key | None = None,
        *,
        headers: HeadersInput = None,
        timestamp: Time | None = None,
        idempotency_key: Key | None = None,
    ) -> None:
        """Add a record. Records of one topic keep their order, and those without a key share a partition.

        Args:
            idempotency_key: if the topic remembers this key, the record is not stored again, but the rest of
                the transaction still commits, unless it has ``refuse_partial_repeat``.

        Raises:
            InvalidArgumentError: an argument has the wrong type.
            TransactionTooLargeError: the transaction is full.
            FailedPreconditionError: the transaction is over.
        """
        self._check_open()
        if not isinstance(topic, str):
            raise not_a_topic(topic)
        if not topic:
            raise InvalidArgumentError("topic must be a name", metadata={"field": "topic"})
        record_key = b"" if key is None else to_key(key)
        content = to_value(value)
        pairs = to_headers(headers, self._spans.begin(topic, len(self._order))) or ()
        time_us = self._wall_us() if timestamp is None else self._connection.event_times.to_us(timestamp)
        mark = b"" if idempotency_key is None else to_idempotency_key(idempotency_key)
        self._reserve(len(record_key) + len(content) + sum([len(name) + len(held) for name, held in pairs]))
        records = self._topics.get(topic)
        if records is None:
            records = self._topics[topic] = bus_pb2.TopicRecords(topic=topic)
        added = records.records.add(key=record_key, value=content, timestamp_us=time_us)
        for name, held in pairs:
            added.headers.add(name=name, value=held)
        number = len(records.records) - 1
        if mark or records.idempotency_keys:
            records.idempotency_keys.append(mark)
            _align_keys(records, 1)
        self._order.append((topic, number))
        self._sampled += bool(pairs and sampled_context(pairs))

    def publish_later(
        self,
        topic: str,
        value: Value,
        key: Key | None = None,
        *,
        delay: Duration | None = None,
        at: datetime | str | None = None,
        name: str | None = None,
        headers: HeadersInput = None,
    ) -> None:
        """Add a delayed record. The arguments are those of ``Client.publish_later``.

        Raises:
            HoldfastError: the errors of ``publish``.
        """
        self._check_open()
        if (delay is None) == (at is None):
            raise InvalidArgumentError("give either delay or at", metadata={"field": "delay"})
        change = bus_pb2.DelayChange(
            topic=to_text(topic, "topic"), name="" if name is None else to_text(name, "name")
        )
        if delay is not None:
            change.delay_us = duration_us(delay, "delay")
        elif isinstance(at, str):
            with parsing("at"):
                kind, number = parse_due(at)
            setattr(change, f"{kind}_us", to_us(number, "at"))
        elif isinstance(at, datetime):
            change.at_us = to_us(at, "at")
        else:
            # A number is refused: Unix seconds would be read as microseconds, and so be due at once.
            raise InvalidArgumentError(
                f"at must be a datetime with a time zone, not {type(at).__name__}", metadata={"field": "at"}
            )
        traced = self._spans.begin(topic, -1 - len(self._request.delays))
        change.record.CopyFrom(to_record(value, key, headers, traced))
        self._reserve(change.record.ByteSize())
        self._request.delays.append(change)

    def cancel_delayed(self, topic: str, name: str, *, audit: bool = False) -> None:
        """Cancel the delayed record with this name. If there is none, the transaction still commits.

        Args:
            audit: record the cancellation in the audit trail.

        Raises:
            HoldfastError: the errors of ``publish``.
        """
        self._check_open()
        self._request.delays.add(
            topic=to_text(topic, "topic"), name=to_text(name, "name"), cancel=True, audit=audit
        )

    def consume(self, record: Record) -> None:
        """Settle a consumed record with the transaction, instead of ``ack``. A repeat has no effect.

        Raises:
            FailedPreconditionError: the record comes from a replay, or the transaction is over. Consuming two
                deliveries of one record also raises this, and abandons the transaction.
        """
        self._check_open()
        # A record that was handed to another thread refers to its member through a wrapper.
        source = getattr(record.subscription, "subscription", record.subscription)
        if not (_has_leases(source) or _is_leaseless(source)):
            raise FailedPreconditionError(
                "a transaction consumes records of a group, not replayed ones; use subscribe()"
            )
        _, records = self._consumed.setdefault(id(source), (source, {}))
        before = records.setdefault((record.topic, record.partition, record.offset), record)
        if before is not record:
            self.abandon()
            raise FailedPreconditionError(
                f"the record at {record.topic}[{record.partition}]@{record.offset} has come twice, and what "
                "was made of it would be done twice; the event Lost says what to leave out",
                metadata=_place(record),
            )

    async def commit(self) -> TransactionResult:
        """Commit the transaction, as the end of the ``async with`` block does.

        The client retries until it gets an answer or times out. A retry never commits the transaction twice.

        Raises:
            TransactionRefusedError: a consumed record is settled or belongs to another member, so the
                transaction had no effect; the ``reason`` of ``__cause__`` says which. The other records are
                delivered again, unless you settle them at once, for example with ``record.nack()``.
            OutcomeUnknownError, DeadlineExceededError: the transaction may have committed. The member keeps
                the consumed records; after ``record.release()``, they are redelivered unless the transaction
                committed.
            HistoryChangedError: the cluster was restored since a consumed record was delivered. The restored
                cluster has all of the transaction or none of it, and redelivers its unsettled records.
            HoldfastError: any error of ``Client.publish``; the transaction had no effect.
        """
        self._check_open()
        self._over = True
        if not self._order and not self._consumed and not self._request.delays:
            self._result = TransactionResult(())
            return self._result
        try:
            self._result = await self._sender(self)
        except BaseException as error:
            self._has_failed = True
            self._spans.failed(error)
            raise
        self._spans.committed(self._result.acks)
        return self._result

    @property
    def open(self) -> bool:
        """Tell whether the transaction is neither committed nor abandoned."""
        return not self._over

    @property
    def committed(self) -> bool:
        """Tell whether the transaction is known to be committed."""
        return self._result is not None

    def abandon(self) -> None:
        """Discard the transaction. Consumed records stay unsettled."""
        self._over = True
        self._spans.given_up()

    async def __aenter__(self) -> Transaction:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None:
            self.abandon()
        elif self.open:
            await self.commit()

    # -- the call ------------------------------------------------------------------

    async def _send(self) -> TransactionResult:
        """Send this transaction alone."""
        leases = self._leases()
        try:
            response = await self._commit(Tries())
        except TransactionRefusedError:
            # Release the records, or brokers would not deliver them again. The release is deferred, so that
            # the code that catches this error can settle them in another way first.
            for source, record, _ in leases:
                asyncio.get_running_loop().call_soon(source.release, record)
            raise
        return self._conclude(response, leases)

    async def _send_merged(self, parts: Sequence[Transaction], tries: Tries) -> list[TransactionResult]:
        """Send transactions with the same topics as this one. After a failure, each can still go alone."""
        self._parts = parts
        self._topics = {topic: bus_pb2.TopicRecords(topic=topic) for topic in parts[0]._topics}
        self._deadline, self._timeout = max((part._deadline, part._timeout) for part in parts)
        for part in parts:
            self._request.delays.extend(part._request.delays)
            self._order += [(topic, len(self._topics[topic].records) + at) for topic, at in part._order]
            for topic, records in part._topics.items():
                self._topics[topic].MergeFrom(records)
                # A handler's merges are small and follow each other, so they are spread as wholes. Dividing
                # them would cost the brokers a batch for almost every record.
                if not part._consumed:
                    self._topics[topic].part_sizes.append(len(records.records))
                _align_keys(self._topics[topic], len(records.idempotency_keys))
            for _, consumed in part._consumed.values():
                for record in consumed.values():
                    self.consume(record)
        leases = self._leases()
        whole = self._conclude(await self._commit(tries), leases)
        acks, delayed, cancelled = iter(whole.acks), iter(whole.delayed), iter(whole.cancelled)
        results = []
        for part in parts:
            cancels = sum(change.cancel for change in part._request.delays)
            results.append(
                TransactionResult(
                    tuple(islice(acks, len(part._order))),
                    tuple(islice(delayed, len(part._request.delays) - cancels)),
                    tuple(islice(cancelled, cancels)),
                )
            )
        return results

    async def _revoke(self) -> bool:
        """Make sure that no try of this transaction commits any more, and return True if none has.

        Brokers commit only the first transaction with an id, so one without an effect takes this id.

        Raises:
            OutcomeUnknownError: brokers did not take that transaction.
        """
        request = self._request
        topic = next(iter(self._topics), None) or request.delays[0].topic
        blank = bus_pb2.TransactRequest(transaction_id=request.transaction_id)
        blank.delays.add(topic=topic, name=request.transaction_id.hex(), cancel=True)
        left = max(self._deadline - asyncio.get_running_loop().time(), 0.001)
        try:
            response = await self._connection.call(method_for(blank), blank, left)
        except HoldfastError as error:
            raise OutcomeUnknownError(f"a try got no answer, and the retry failed: {error}") from error
        # Brokers answer with the result of the first transaction that had this id. The original has no delay
        # or several delays, so exactly one delay shows that the blank request came first.
        return len(response.delays) == 1

    def _conclude(self, response: bus_pb2.TransactResponse, leases: list[_Lease]) -> TransactionResult:
        """Tell the members that their records are settled, and return the result."""
        if response.repeated_call:
            # If a record has a new lease since the commit, a seek has delivered it again, so release it.
            # Brokers before 0.6 give no other sign of a seek.
            for before, (source, record, lease) in zip(leases, self._leases(), strict=True):
                if lease[1] is not None and lease != before[2]:
                    source.release(record)
        for consumer, records in self._consumed.values():
            consumer.consumed(records.values())
        delays = list(zip(self._request.delays, response.delays, strict=True))
        return TransactionResult(
            self._acks(response),
            tuple(
                delayed_of(change.topic, outcome.name, outcome.due_at_us, change.record)
                for change, outcome in delays
                if not change.cancel
            ),
            tuple(outcome.was_waiting for change, outcome in delays if change.cancel),
        )

    async def _commit(self, tries: Tries) -> bus_pb2.TransactResponse:
        self._request.appends.extend(self._topics.values())
        loop = asyncio.get_running_loop()
        deadline = self._deadline or loop.time() + self._timeout
        backoff = self._connection.backoff()
        method = method_for(self._request)
        unknown_since: float | None = None
        while True:
            self._check_history()
            if not tries.uncertain:
                self._check_members()
            sessions = self._sessions()
            try:
                self._name_consumed(again=tries.uncertain)
                left = min(deadline - loop.time(), _ROUND_SECONDS)
                return await self._connection.call(method, self._request, max(left, 0.001), tries)
            except _REFUSED as error:
                now = loop.time()
                if isinstance(error, NotDeliveredError) and sessions:
                    unknown_since = now if unknown_since is None else unknown_since
                    patient = now < unknown_since + _NOTICE_SECONDS
                else:
                    patient = False
                # The refusal is final only if no member was reconnecting, as that changes the leases.
                if not patient and sessions == self._sessions() and all(sessions):
                    raise _refused(error) from error
                failed: HoldfastError = error
            except HistoryChangedError as error:
                failed = error  # The next round checks whether the request names offsets of the old history.
            except HoldfastError as error:
                # A merge that consumes records is not retried as a whole, because one part may be the cause.
                if not error.retriable or (self._parts and self._consumed and not tries.uncertain):
                    raise
                failed = error
            delay = max(backoff.delay(failed), _RECONNECT_SECONDS if sessions else 0.0)
            if loop.time() + delay >= deadline:
                if isinstance(failed, _REFUSED):
                    raise _refused(failed) from failed
                raise _late(failed, self._timeout) if tries.uncertain else failed
            await asyncio.sleep(delay)
            # Withdraw a part that has timed out or was cancelled, or a retry could commit it much later.
            has_failed_part = not self._consumed and any(part._has_failed for part in self._parts)
            if has_failed_part and (not tries.uncertain or await self._revoke()):
                raise PartWithdrawnError

    def _check_history(self) -> None:
        """Check that the consumed records belong to the cluster's present history.

        Raises:
            HistoryChangedError: they do not.
        """
        for source, records in self._consumed.values():
            if any(map(source.is_outdated, records.values())):
                raise self._connection.history.error("a transaction cannot consume records from before")

    def _check_members(self) -> None:
        """Refuse the transaction if a member has failed, because that member will never reconnect."""
        for source, _ in self._consumed.values():
            if _has_leases(source) and not source.session and (failure := source.failure) is not None:
                error = LeaseExpiredError(
                    f"the member that received the records has stopped: {failure.message}"
                )
                raise _refused(error) from error

    def _sessions(self) -> list[str]:
        """Return the session of each member that consumes by lease."""
        return [source.session for source, _ in self._consumed.values() if _has_leases(source)]

    def _leases(self) -> list[_Lease]:
        """Return each leased record with its member, the member's session and the lease."""
        return [
            (source, record, (source.session, source.lease(record)))
            for source, records in self._consumed.values()
            if _has_leases(source)
            for record in records.values()
        ]

    def _name_consumed(self, *, again: bool) -> None:
        """Fill in what is consumed, as it may be named now.

        Args:
            again: the transaction may be done already, so that its records are not their members' any
                more: then it is asked for under the names it had.

        Raises:
            NoLeaderError: a member is between two connections.
            LeaseExpiredError: a record is not its member's any more.
        """
        named: list[bus_pb2.Consumed] = []
        for source, records in self._consumed.values():
            consumed = bus_pb2.Consumed(group=source.group)
            named.append(consumed)
            if _has_leases(source):
                if not source.session:
                    raise NoLeaderError("the member that received the records is reconnecting")
                consumed.session = source.session
                by_lease: dict[tuple[int, int], list[int]] = {}
                for record in records.values():
                    lease = source.lease(record)
                    if lease is None:
                        if again:
                            return
                        raise LeaseExpiredError(
                            f"the record at {record.topic}[{record.partition}]@{record.offset} is not this "
                            "member's any more",
                            metadata=_place(record),
                        )
                    by_lease.setdefault(lease, []).append(record.offset)
                for (alias, number), offsets in sorted(by_lease.items()):
                    base, runs = runs_of(sorted(offsets))
                    consumed.offsets.add(slot=alias, lease=number, base=base, runs=runs)
                continue
            by_partition: dict[tuple[str, int], list[int]] = {}
            for topic, partition, offset in records:
                by_partition.setdefault((topic, partition), []).append(offset)
            fence = source.fence if _is_leaseless(source) else _no_fence
            for (topic, partition), offsets in sorted(by_partition.items()):
                base, runs = runs_of(sorted(offsets))
                consumed.places.add(
                    topic=topic, partition=partition, fence=fence(topic, partition), base=base, runs=runs
                )
        self._request.ClearField("consume")
        self._request.consume.extend(named)

    def _acks(self, response: bus_pb2.TransactResponse) -> tuple[Ack, ...]:
        positions = {item.topic: item.positions for item in response.appends}
        acks = []
        for topic, number in self._order:
            known = positions.get(topic, ())
            place = known[number] if number < len(known) else bus_pb2.RecordPosition(offset=-1)
            acks.append(Ack(topic, place.partition, place.offset, place.duplicate))
        return tuple(acks)

    def _reserve(self, size: int) -> None:
        if self._bytes + size > MAX_BYTES:
            raise TransactionTooLargeError(
                f"the transaction would hold {self._bytes + size} bytes; at most {MAX_BYTES} are taken: "
                "make it several",
                metadata={"size": str(self._bytes + size), "limit": str(MAX_BYTES)},
            )
        self._bytes += size

    def _check_open(self) -> None:
        if self._over:
            raise FailedPreconditionError("the transaction is over; begin another one")


def _align_keys(records: bus_pb2.TopicRecords, added: int) -> None:
    """Fill in empty idempotency keys, so that the last ``added`` keys belong to the last records."""
    keys = records.idempotency_keys
    if keys and (missing := len(records.records) - len(keys)):
        keys[len(keys) - added : len(keys) - added] = [b""] * missing


def _has_leases(source: object) -> TypeGuard[Leaseholder]:
    # This avoids `isinstance` with the protocol, which checks each member and takes a third of a millisecond.
    return hasattr(source, "lease") and not getattr(source, "by_place", False)


def _is_leaseless(source: object) -> TypeGuard[LeaselessConsumer]:
    return hasattr(source, "fence")


def _no_fence(topic: str, partition: int) -> int:
    return 0


def _place(record: Record) -> dict[str, str]:
    return {"topic": record.topic, "partition": str(record.partition), "offset": str(record.offset)}


def _refused(error: HoldfastError) -> TransactionRefusedError:
    return TransactionRefusedError(
        f"nothing was done: {error.message}", metadata=error.metadata | {"refused": error.reason}
    )


def _late(error: HoldfastError, timeout: float) -> HoldfastError:
    if isinstance(error, OutcomeUnknownError | DeadlineExceededError):
        return error
    return OutcomeUnknownError(
        f"no answer within {timeout:g} s, the last failure: {error.message}", metadata=error.metadata
    )
