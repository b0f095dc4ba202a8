"""Publishing in order, so that one number says how far it has come.

The client library has many batches under way: after a refusal, records behind
the refused one are stored. Here it is one request at a time, which brokers store
whole or not at all. Whatever stops it, the records before that are stored, and
those after it are not.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import count
from typing import Any

import grpc

from holdfast.cli.input.events import Event
from holdfast.client.model.types import BatchAck
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.endpoint import GET_TOPIC, PUBLISH, Endpoint
from holdfast.client.transport.failures import from_rpc, is_uncertain, said_by_broker
from holdfast.client.transport.tasks import settle
from holdfast.common.priorities import parse_priority
from holdfast.errors import (
    ClosedError,
    DeadlineExceededError,
    FailedPreconditionError,
    HoldfastError,
    InternalError,
    InvalidArgumentError,
    OutcomeUnknownError,
    UnknownPartitionError,
)
from holdfast.records import Headers, encode_batch, partition_for
from holdfast.v1 import bus_pb2, topics_pb2

#: Of one request, unless a single record is larger.
_REQUEST_BYTES = 2 << 20
#: Readers are sent whole batches, which should not hold very many small records.
_BATCH_RECORDS = 4096
#: Brokers take no more records with idempotency keys at a time.
_KEYED_RECORDS = 1000
#: After so long without an answer somebody else may lead, and it is asked who does.
_SILENCE_SECONDS = 0.4
#: Longer than any broker takes to answer, well or not.
_TRY_SECONDS = 15.0
#: After Ctrl-C the answer to what has left is worth a moment: with it the count is exact.
_LAST_ANSWER_SECONDS = 1.0

#: Said of an event; the others of its request may be fine.
_REFUSALS = (InvalidArgumentError, UnknownPartitionError)

Groups = dict[int, list[Event]]


class Appender:
    """Appends events to a topic.

    Args:
        source: where the events come from, for messages; empty: the command line.
        timeout: seconds to try each request for.
        headers: go onto every event.
        partition: of every event that names none; None: by key.
        priority: of every event; None: the topic's.

    Attributes:
        done: so many events, the first ones, are stored, now or before under their idempotency keys.
        doubtful: so many events after these may be stored or not.
        repeated: of those done, how many had been stored before.
    """

    def __init__(
        self,
        connection: Connection,
        topic: str,
        source: str,
        timeout: float,
        headers: Headers = (),
        partition: int | None = None,
        priority: str | None = None,
    ) -> None:
        self._priority: Any = 0 if priority is None else int(parse_priority(priority))
        self._connection = connection
        self._topic = topic
        self._source = source
        self._timeout = timeout
        self._headers = tuple(headers)
        self._partition = partition
        self._partitions = 0
        self._key_seconds = 0.0
        self._producer_id = connection.effects.producer_id()
        self._sequences: dict[int, int] = {}
        self._turns = count(self._producer_id)
        self._leader: Endpoint | None = None
        self.done = self.doubtful = self.repeated = 0

    async def append(self, events: Sequence[Event]) -> list[BatchAck]:
        """Store these in their order; where the new ones are.

        Raises:
            HoldfastError: an event was refused, and the message names its line; or brokers did not answer.
        """
        if not self._partitions:
            await self._look_up()
        acks: list[BatchAck] = []
        at = 0
        while at < len(events):
            end = self._fitting(events, at)
            await self._store(events[at:end], acks)
            at = end
        return acks

    async def _look_up(self) -> None:
        request = topics_pb2.GetTopicRequest(name=self._topic, to_publish=True)
        found = await self._connection.call(GET_TOPIC, request, self._timeout)
        self._partitions = found.partitions
        self._key_seconds = found.limits.idempotency_ttl_ms / 1000

    def _fitting(self, events: Sequence[Event], at: int) -> int:
        """Where a request ends that begins with the event ``at``."""
        size = 0
        most = at + _KEYED_RECORDS if events[at].idempotency_key else len(events)
        for number in range(at, min(len(events), most)):
            event = events[number]
            size += len(event.value) + len(event.key or b"")
            if size > _REQUEST_BYTES and number > at:
                return number
        return min(len(events), most)

    async def _store(self, events: Sequence[Event], acks: list[BatchAck]) -> None:
        """Store these, or all before the one that is refused."""
        response = None
        try:
            groups = self._spread(events)
            if max(map(len, groups.values())) <= _BATCH_RECORDS:
                response = await self._answer(self._request(groups), len(events))
        except _REFUSALS as error:
            if len(events) == 1:
                raise self._refused(error, events[0]) from error
        if response is None:
            middle = len(events) // 2
            await self._store(events[:middle], acks)
            await self._store(events[middle:], acks)
            return
        if response.positions:
            self.repeated += sum(place.duplicate for place in response.positions)
            new = [place for place in response.positions if not place.duplicate]
            acks += [BatchAck(self._topic, place.partition, place.offset, 1) for place in new]
            return
        for partition, group in groups.items():
            self._sequences[partition] = self._sequences.get(partition, 0) + len(group)
        acks += [BatchAck(self._topic, ack.partition, ack.base_offset, ack.count) for ack in response.acks]

    def _spread(self, events: Sequence[Event]) -> Groups:
        """The events of each partition; those without a key stay together.

        Raises:
            UnknownPartitionError: there is no such partition.
        """
        keyless = next(self._turns) % self._partitions
        groups: Groups = {}
        for event in events:
            partition = event.partition if event.partition is not None else self._partition
            if partition is None:
                partition = partition_for(event.key, self._partitions) if event.key else keyless
            elif partition >= self._partitions:
                raise UnknownPartitionError(
                    f"topic {self._topic!r} has partitions 0 to {self._partitions - 1}, not {partition}",
                    metadata={"partitions": str(self._partitions)},
                )
            groups.setdefault(partition, []).append(event)
        return groups

    def _request(self, groups: Groups) -> bus_pb2.PublishRequest:
        """
        Raises:
            MalformedBatchError: an event does not fit the wire.
            FailedPreconditionError: idempotency keys for a topic that takes none.
        """
        request = bus_pb2.PublishRequest(topic=self._topic, priority=self._priority)
        now = self._connection.effects.wall_us()
        for partition, events in groups.items():
            headers = [event.headers + self._headers for event in events]
            batch = request.batches.add(
                partition=partition,
                batch=encode_batch(
                    [event.value for event in events],
                    [event.key or b"" for event in events],
                    [now if event.timestamp_us is None else event.timestamp_us for event in events],
                    headers if any(headers) else None,
                ),
            )
            if events[0].idempotency_key:
                batch.idempotency_keys.extend([event.idempotency_key or b"" for event in events])
            else:
                request.producer_id = self._producer_id
                batch.base_sequence = self._sequences.get(partition, 0)
        # A broker that does not know idempotency keys would pass over them: its topics have no time for them.
        if not request.producer_id and not self._key_seconds:
            raise FailedPreconditionError(
                f"topic {self._topic!r} takes no idempotency keys; to enable them, run: "
                f"holdfast topic update {self._topic} --idempotency-ttl 1h"
            )
        return request

    def _refused(self, error: HoldfastError, event: Event) -> HoldfastError:
        where = f"{self._source} line {event.line}" if self._source else f"value {event.line}"
        metadata = error.metadata | {"line": str(event.line)}
        return type(error)(f"{where}: {error.message}", metadata=metadata)

    # -- requests ------------------------------------------------------------------

    async def _answer(self, request: bus_pb2.PublishRequest, events: int) -> bus_pb2.PublishResponse:
        """The answer to a request with so many events; they are counted."""
        call = asyncio.create_task(self._deliver(request, events))
        try:
            response = await asyncio.shield(call)
        except asyncio.CancelledError:
            await asyncio.wait([call], timeout=_LAST_ANSWER_SECONDS)
            if call.done() and not call.cancelled() and call.exception() is None:
                self._count(events)
            call.cancel()
            await settle([call])
            raise
        self._count(events)
        return response

    def _count(self, events: int) -> None:
        self.done += events
        self.doubtful = 0

    async def _deliver(self, request: bus_pb2.PublishRequest, events: int) -> bus_pb2.PublishResponse:
        """Repeat a request until it is answered: sequences or keys tell brokers that it is the same.

        Raises:
            HoldfastError: refused, or not answered in time.
        """
        loop = asyncio.get_running_loop()
        until = loop.time() + self._timeout
        backoff = self._connection.backoff()
        uncertain = False
        while True:
            began = loop.time()
            self.doubtful = events
            try:
                return await self._try(request, until - began)
            except grpc.aio.AioRpcError as failure:
                error = from_rpc(failure, "the leader" if self._leader is None else self._leader.address)
                uncertain = uncertain or is_uncertain(error) or not said_by_broker(failure)
            except grpc.aio.UsageError as failure:
                raise ClosedError("the connection has been closed") from failure
            except HoldfastError as failure:
                error = failure
                uncertain = uncertain or is_uncertain(error)
            self._leader = None
            refused = isinstance(error, _REFUSALS) and not error.retriable
            if not uncertain or refused:  # then no earlier try was taken, either
                self.doubtful = 0
            if not error.retriable and not isinstance(error, InternalError):
                raise error
            if uncertain and not request.producer_id:
                # For so long after the first try a repeat is known as one.
                until = min(until, began + self._key_seconds)
            delay = backoff.delay(error)
            if loop.time() + delay >= until:
                raise DeadlineExceededError(
                    f"topic {self._topic}: no acknowledgement within {self._timeout:g} s: {error.message}"
                )
            await asyncio.sleep(delay)

    async def _try(self, request: bus_pb2.PublishRequest, timeout: float) -> bus_pb2.PublishResponse:
        """
        Raises:
            NoLeaderError: there is none.
            OutcomeUnknownError: there is another one by now.
            grpc.aio.AioRpcError, grpc.aio.UsageError: the call failed.
        """
        if self._leader is None:
            self._leader = await self._connection.leader(timeout)
        term = self._connection.term
        patience = max(0.001, min(timeout, _TRY_SECONDS))
        call = asyncio.create_task(self._leader.unary(PUBLISH, request, patience))
        try:
            while True:
                await asyncio.wait([call], timeout=_SILENCE_SECONDS)
                if call.done():
                    return call.result()
                if await self._connection.newer_leader(term, besides=self._leader.address):
                    raise OutcomeUnknownError("the leader has been replaced")
        finally:
            call.cancel()
            await settle([call])
