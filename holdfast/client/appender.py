"""Publishes in order, so that one number says how many records are stored.

``Client.publish`` has many batches in flight, so records after a refused one may be stored. The appender
sends one request at a time, which brokers store whole or not at all. After a failure, all earlier records
are stored, and no later ones.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any

import grpc

from holdfast.client.blocking.client import SyncClient
from holdfast.client.client import Client
from holdfast.client.model.times import Duration, seconds_of
from holdfast.client.model.types import BatchAck
from holdfast.client.publishing.batches import TURNS
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.endpoint import Endpoint
from holdfast.client.transport.failures import from_rpc, is_from_broker, is_timeout, is_uncertain
from holdfast.client.transport.slow_link import SLOW_LINK_ADVICE, Timeouts, is_large
from holdfast.client.transport.turns import takes_turns
from holdfast.codec.batch_limits import MAX_KEYED_RECORDS
from holdfast.common.priorities import parse_priority
from holdfast.common.tasks import settle
from holdfast.errors import (
    ClosedError,
    DeadlineExceededError,
    FailedPreconditionError,
    HoldfastError,
    InternalError,
    InvalidArgumentError,
    OutcomeUnknownError,
    OverloadedError,
    UnknownPartitionError,
)
from holdfast.records import Headers, encode_batch, partition_for
from holdfast.text.advice import idempotency_ttl_advice
from holdfast.text.sizes import human_bytes
from holdfast.v1 import bus_pb2, topics_pb2
from holdfast.v1.methods import EventBus, Topics

#: A request holds at most this many bytes, unless a single record is larger.
_REQUEST_BYTES = 2 << 20
#: A batch holds at most this many records, because brokers send only whole batches to readers.
_BATCH_RECORDS = 4096
#: After this long without an answer, the appender checks whether another broker has become the leader.
_SILENCE_SECONDS = 0.4
#: The timeout of a small attempt. It is longer than any broker takes to answer or to report an error.
_TRY_SECONDS = 15.0
#: After Ctrl-C, the appender waits this long for the last answer, so that its count of records is exact.
_LAST_ANSWER_SECONDS = 1.0

#: These errors blame one record. The other records of the request may be valid.
_REFUSALS = (InvalidArgumentError, UnknownPartitionError)


@dataclass(slots=True)
class NewRecord:
    """Holds a record for an ``Appender``, which stores it exactly as given.

    Attributes:
        timestamp_us: the event time. The default is the time of the request.
        partition: the default is the appender's partition, or else that of the key.
        line: the record's line in the input, for error messages.
    """

    value: bytes
    key: bytes | None = None
    timestamp_us: int | None = None
    idempotency_key: bytes | None = None
    headers: tuple[tuple[str, bytes], ...] = ()
    partition: int | None = None
    line: int = field(default=0, compare=False)


Groups = dict[int, list[NewRecord]]


class Appender:
    """Loads records into a topic so that a failed load can resume, as ``holdfast publish`` does.

    If a record is refused, the records before it are stored, and those after it are not.

    Args:
        bus: an open client, asynchronous or synchronous.
        source: the name of the input, for messages.
        timeout: how long to try each request.
        headers: are added to every record.
        partition: the partition for records that name none. By default, the key decides.
        priority: the records' priority. The default is the topic's.

    Attributes:
        done: the number of records stored so far.
        doubtful: the number of records after these that may or may not be stored.
        repeated: how many of ``done`` had been stored before under their idempotency keys.
    """

    def __init__(
        self,
        bus: Client | SyncClient,
        topic: str,
        *,
        source: str = "",
        timeout: Duration = 30.0,
        headers: Headers = (),
        partition: int | None = None,
        priority: str | None = None,
    ) -> None:
        self._priority: Any = 0 if priority is None else int(parse_priority(priority))
        self._threaded = bus._inner if isinstance(bus, SyncClient) else None
        self._client = bus._client if isinstance(bus, SyncClient) else bus
        self._turn = asyncio.Lock()
        self._topic = topic
        self._source = source
        self._timeout = seconds_of(timeout, "timeout")
        self._headers = tuple(headers)
        self._partition = partition
        self._partitions = 0
        self._key_seconds = 0.0
        self._producer_id = self._client._effects.producer_id()
        self._sequences: dict[int, int] = {}
        self._turns = count(self._producer_id)
        self._leader: Endpoint | None = None
        #: Near a limit, the brokers ask for a pause. This is the event loop's time at which it ends.
        self._paused_until = 0.0
        self.done = self.doubtful = self.repeated = 0

    @property
    def _connection(self) -> Connection:
        return self._client._connected

    async def append(self, records: Sequence[NewRecord]) -> list[BatchAck]:
        """Store records in their order, and return the positions of the new ones.

        Raises:
            FailedPreconditionError: an earlier call's outcome is unknown.
            HoldfastError: a record was refused, and the message names its line; or brokers did not answer.
        """
        work = partial(self._append, list(records))
        return await (work() if self._threaded is None else self._threaded.run_async(work))

    def append_sync(self, records: Sequence[NewRecord]) -> list[BatchAck]:
        """Do what ``append`` does, in a program without an event loop. It needs a synchronous client."""
        if self._threaded is None:
            raise InvalidArgumentError(
                "append_sync needs a client of connect_sync; write `await append(...)`"
            )
        return self._threaded.run(self._append(list(records)))

    async def _append(self, records: Sequence[NewRecord]) -> list[BatchAck]:
        async with self._turn:
            if self.doubtful:
                # New records would reuse the doubtful records' sequence numbers and be dropped as duplicates.
                raise FailedPreconditionError("earlier records may or may not be stored; use a new Appender")
            await self._read_topic()
            acks: list[BatchAck] = []
            at = 0
            while at < len(records):
                end = self._fitting(records, at)
                await self._store(records[at:end], acks)
                at = end
            return acks

    async def partitions(self) -> int:
        """Return the topic's number of partitions. The permission to publish is enough for this call."""
        work = self._read_topic
        return await (work() if self._threaded is None else self._threaded.run_async(work))

    async def _read_topic(self) -> int:
        if not self._partitions:
            request = topics_pb2.GetTopicRequest(name=self._topic, to_publish=True)
            found = await self._connection.call(Topics.GetTopic, request, self._timeout)
            self._partitions = found.partitions
            self._key_seconds = found.limits.idempotency_ttl_ms / 1000
        return self._partitions

    def _fitting(self, records: Sequence[NewRecord], at: int) -> int:
        """Return the index at which the request that begins with record ``at`` ends."""
        size = 0
        keyed = bool(records[at].idempotency_key)
        most = at + MAX_KEYED_RECORDS if keyed else len(records)
        for number in range(at, min(len(records), most)):
            record = records[number]
            size += len(record.value) + len(record.key or b"")
            # A request cannot mix records with and without idempotency keys.
            if (size > _REQUEST_BYTES and number > at) or bool(record.idempotency_key) != keyed:
                return number
        return min(len(records), most)

    async def _store(self, records: Sequence[NewRecord], acks: list[BatchAck]) -> None:
        """Store these, or all before the one that is refused."""
        response = None
        try:
            groups = self._spread(records)
            if max(map(len, groups.values())) <= _BATCH_RECORDS:
                response = await self._answer(groups)
        except _REFUSALS as error:
            if len(records) == 1:
                raise self._refused(error, records[0]) from error
        if response is None:
            middle = len(records) // 2
            await self._store(records[:middle], acks)
            await self._store(records[middle:], acks)
            return
        if response.positions:
            self.repeated += sum(position.duplicate for position in response.positions)
            new = [position for position in response.positions if not position.duplicate]
            acks += [BatchAck(self._topic, position.partition, position.offset, 1) for position in new]
            return
        acks += [BatchAck(self._topic, ack.partition, ack.base_offset, ack.count) for ack in response.acks]

    def _spread(self, records: Sequence[NewRecord]) -> Groups:
        """Return the records of each partition. Those without a key are cut into runs, which take turns.

        Raises:
            UnknownPartitionError: there is no such partition.
        """
        run = -(-len(records) // min(self._partitions, TURNS))
        groups: Groups = {}
        for number, record in enumerate(records):
            if number % run == 0:
                keyless = next(self._turns) % self._partitions
            partition = record.partition if record.partition is not None else self._partition
            if partition is None:
                partition = partition_for(record.key, self._partitions) if record.key else keyless
            elif not 0 <= partition < self._partitions:
                raise UnknownPartitionError(
                    f"topic {self._topic!r} has partitions 0 to {self._partitions - 1}, not {partition}",
                    metadata={"partitions": str(self._partitions)},
                )
            groups.setdefault(partition, []).append(record)
        return groups

    def _request(self, groups: Groups) -> bus_pb2.PublishRequest:
        """
        Raises:
            MalformedBatchError: a record does not fit the wire.
            FailedPreconditionError: idempotency keys for a topic that takes none.
        """
        # Without `takes_refusals`, a broker at a limit holds the request until its deadline, and never gets
        # to name that limit.
        request = bus_pb2.PublishRequest(topic=self._topic, priority=self._priority, takes_refusals=True)
        now = self._connection.effects.wall_us()
        for partition, records in groups.items():
            headers = [record.headers + self._headers for record in records]
            batch = request.batches.add(
                partition=partition,
                batch=encode_batch(
                    [record.value for record in records],
                    [record.key or b"" for record in records],
                    [now if record.timestamp_us is None else record.timestamp_us for record in records],
                    headers if any(headers) else None,
                ),
            )
            if records[0].idempotency_key:
                batch.idempotency_keys.extend([record.idempotency_key or b"" for record in records])
            else:
                request.producer_id = self._producer_id
                batch.base_sequence = self._sequences.get(partition, 0)
        # A broker that reports no key TTL is too old for idempotency keys, and would silently ignore them.
        if not request.producer_id and not self._key_seconds:
            raise FailedPreconditionError(idempotency_ttl_advice(self._topic))
        return request

    def _refused(self, error: HoldfastError, record: NewRecord) -> HoldfastError:
        where = f"{self._source} line {record.line}" if self._source else f"value {record.line}"
        metadata = error.metadata | {"line": str(record.line)}
        return type(error)(f"{where}: {error.message}", metadata=metadata)

    # -- requests ------------------------------------------------------------------

    async def _answer(self, groups: Groups) -> bus_pb2.PublishResponse:
        """Send records in one request, count them, and return the answer."""
        now = asyncio.get_running_loop().time
        if (pause := self._paused_until - now()) > 0:
            await asyncio.sleep(pause)
        request = self._request(groups)
        call = asyncio.create_task(self._deliver(request, sum(map(len, groups.values()))))
        try:
            response = await asyncio.shield(call)
        except asyncio.CancelledError:
            await asyncio.wait([call], timeout=_LAST_ANSWER_SECONDS)
            if call.done() and not call.cancelled() and call.exception() is None:
                self._count(request, groups)
            call.cancel()
            await settle([call])
            raise
        self._count(request, groups)
        self._paused_until = now() + response.pause_ms / 1000
        return response

    def _count(self, request: bus_pb2.PublishRequest, groups: Groups) -> None:
        for partition, group in groups.items():
            self.done += len(group)
            if request.producer_id:
                self._sequences[partition] = self._sequences.get(partition, 0) + len(group)
        self.doubtful = 0

    async def _deliver(self, request: bus_pb2.PublishRequest, records: int) -> bus_pb2.PublishResponse:
        """Repeat a request until it is answered: sequences or keys tell brokers that it is the same.

        Raises:
            HoldfastError: refused, or not answered in time.
        """
        loop = asyncio.get_running_loop()
        until = loop.time() + self._timeout
        backoff = self._connection.backoff()
        uncertain, timeouts, size = False, Timeouts(), request.ByteSize()
        refusal: HoldfastError | None = None
        while True:
            began = loop.time()
            turn = (
                self._connection.turns.take(size, until - began) if takes_turns(size) else nullcontext(size)
            )
            is_sent = is_silent = False
            try:
                async with turn as load:
                    self.doubtful, is_sent = records, True
                    return await self._try(request, until - loop.time(), timeouts, load)
            except grpc.aio.AioRpcError as failure:
                is_silent = is_timeout(failure)
                error = from_rpc(failure, "the leader" if self._leader is None else self._leader.address)
                uncertain = uncertain or is_uncertain(error) or not is_from_broker(failure)
            except grpc.aio.UsageError as failure:
                raise ClosedError("the connection has been closed") from failure
            except HoldfastError as failure:
                error = failure
                uncertain = uncertain or (is_sent and is_uncertain(error))
            self._leader = None
            refused = isinstance(error, _REFUSALS) and not error.retriable
            # Nothing was stored if every attempt certainly failed, or if the request itself is invalid.
            if not uncertain or refused:
                self.doubtful = 0
            if not error.retriable and not isinstance(error, InternalError):
                raise error
            if uncertain and not request.producer_id:
                # Stop retrying after the key TTL, because brokers would then store a duplicate.
                until = min(until, began + self._key_seconds)
            # The deadline may cut the last attempt short, even in its search for the leader. A refusal just
            # before that attempt is then the real cause.
            cause = refusal or error
            refusal = error if isinstance(error, OverloadedError) else None
            delay = backoff.delay(error)
            if loop.time() + delay >= until:
                text = f"topic {self._topic}: no acknowledgement within {self._timeout:g} s: {cause.message}"
                if is_silent and timeouts.count and is_large(size):
                    text += f"; {human_bytes(size)} got no answer: {SLOW_LINK_ADVICE}"
                raise DeadlineExceededError(text)
            await asyncio.sleep(delay)

    async def _try(
        self, request: bus_pb2.PublishRequest, timeout: float, timeouts: Timeouts, load: int
    ) -> bus_pb2.PublishResponse:
        """Send a request once, with which ``load`` bytes are in flight.

        Raises:
            NoLeaderError: there is none.
            OutcomeUnknownError: there is another one by now.
            grpc.aio.AioRpcError, grpc.aio.UsageError: the call failed.
        """
        if self._leader is None:
            self._leader = await self._connection.leader(timeout)
        term, link, size = self._connection.term, self._connection.link, request.ByteSize()
        now = asyncio.get_running_loop().time
        patience = max(0.001, min(timeout, _TRY_SECONDS + timeouts.travel_seconds(size)))
        call, sent_at = asyncio.create_task(self._leader.unary(EventBus.Publish, request, patience)), now()
        try:
            while True:
                await asyncio.wait([call], timeout=_SILENCE_SECONDS)
                if call.done():
                    response = call.result()
                    link.answered(load, now() - sent_at, size)
                    return response
                if await self._connection.newer_leader(term, besides=self._leader.address):
                    raise OutcomeUnknownError("the leader has been replaced")
        except grpc.aio.AioRpcError as failure:
            if is_timeout(failure):
                timeouts.note(link, load, now() - sent_at)
            raise
        finally:
            call.cancel()
            await settle([call])
