"""Serves Publish and PublishStream.

This is the hot path, so it has no interceptors and few objects per call. A publish is only parsed, looked up,
checked, proposed, awaited and answered.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack
from dataclasses import dataclass, replace

import grpc

from holdfast.cluster.results import Completed
from holdfast.common.leader_change import stopping_error
from holdfast.common.priorities import Priority, priority_of
from holdfast.errors import (
    FailedPreconditionError,
    HoldfastError,
    OverloadedError,
    RecordTooLargeError,
    SequenceGapError,
)
from holdfast.rpc.access.rules import Free
from holdfast.rpc.node.bridge import unwrap
from holdfast.rpc.node.events import PublishHandled, TracedPublish
from holdfast.rpc.node.status import abort, invalid, let_go, to_wire
from holdfast.rpc.runtime.intake import Ticket
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.runtime.service import Service, call
from holdfast.rpc.services.publish.keyed_publish import KeyedPublish
from holdfast.rpc.services.publish.publish_request import (
    Parsed,
    Prepared,
    PublishEncoder,
    add_positions,
    parse_publish,
)
from holdfast.rpc.services.publish.publish_stream import Incoming, InFlight, StreamWindow
from holdfast.rpc.services.publish.publish_traces import traced, traced_by_call
from holdfast.rpc.services.publish.schema_check import MAX_INVALID_RECORDS, SchemaCheck, stream_error
from holdfast.v1 import bus_pb2

Context = grpc.aio.ServicerContext[bytes, bytes]

_RETRY_S = 0.005
#: The limit for records with idempotency keys in flight, which cost more to apply than their size suggests.
#: Critical records may exceed it by an eighth.
_MAX_KEYED = 10_000


class PublishService(Service):
    """Serves ``EventBus.Publish`` and ``EventBus.PublishStream``."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self._intake, self._admission = node.intake, node.admission
        self._limits, self._emit = node.limits, node.events
        self._encoder = PublishEncoder(node.limits, node.clock)
        self._streams: set[StreamWindow] = set()
        self._keyed = 0

    def close(self) -> None:
        """Read no more from streams; each ends once what it has read is answered."""
        for stream in self._streams:
            stream.close()

    @call("EventBus/Publish", Free.SERVICE, raw=True)
    async def publish(self, raw: bytes, context: Context) -> bytes:
        """Answer one serialised PublishRequest with one serialised PublishResponse."""
        seen = _Observed(len(raw), time.perf_counter())
        emit = self._emit
        try:
            return await self._publish(raw, context, seen)
        except Exception as error:  # noqa: BLE001  (reported to the caller as a status)
            seen.reason = error.reason if isinstance(error, HoldfastError) else "INTERNAL"
            if not self._count_refusal(seen.reason, seen.topic):
                emit = None
            del raw  # `abort` explains why the request is freed first.
            await abort(context, error)
        finally:
            if emit is not None:
                emit(seen.handled(context))

    def _count_refusal(self, reason: str, topic: str) -> bool:
        """Count a refusal for `doctor`, and tell whether it counts, also for the alert."""
        if counts := self._policy.knows_publisher(topic):
            self._node.count_refusal(reason, topic)
        return counts

    async def _publish(self, raw: bytes, context: Context, seen: _Observed) -> bytes:
        size = len(raw)
        self._check_size(size)
        try:
            self._admission.enter(size)
        except OverloadedError:
            if not self._is_critical_request(raw):
                raise
            self._admission.enter(size, urgent=True)
        try:
            timeout = context.time_remaining()
            if timeout is None:
                timeout = self._default_timeout
            request = parse_publish(raw)
            message = request.message
            seen.topic, seen.request = message.topic, message
            ticket = await self._intake.admit(
                ((message.topic, size),), timeout, asked=message.priority, refuse=message.takes_refusals
            )
            try:
                prepared = self._encoder.prepare(request, ticket.topics[0])
                if ticket.topics[0].schema_revision:
                    check = SchemaCheck(self._node, ticket.topics[0], request, timeout)
                    await check.require_valid(prepared.keyed)
                if prepared.keyed is not None:
                    response = await self._publish_keyed(prepared.keyed, ticket, timeout, seen)
                else:
                    done = await ticket.propose(prepared.op, (prepared.records,), timeout)
                    response = _response(done, prepared.spread)
                    seen.done, seen.response = done, response
            finally:
                ticket.release()
            if ticket.pause_ms:
                response.pause_ms = ticket.pause_ms
            return response.SerializeToString()
        finally:
            self._admission.leave(size)

    def _is_critical_request(self, raw: bytes) -> bool:
        """Tell whether a request that found no capacity may use the reserve for critical records."""
        try:
            return self._is_critical(parse_publish(raw).message)
        except HoldfastError:
            return False

    def _is_critical(self, message: bus_pb2.PublishRequest) -> bool:
        topic = self._topics.cached(message.topic)
        return topic is not None and priority_of(topic.priority, message.priority) is Priority.CRITICAL

    async def _publish_keyed(
        self, keyed: KeyedPublish, ticket: Ticket, timeout: float, seen: _Observed
    ) -> bus_pb2.PublishResponse:
        """Store the records with new idempotency keys, and report the stored positions of duplicates."""
        maximum = _MAX_KEYED + (_MAX_KEYED >> 3 if ticket.priority is Priority.CRITICAL else 0)
        if self._keyed + keyed.records > maximum:
            raise OverloadedError(f"{self._keyed} records with idempotency keys are in flight; retry")
        self._keyed += keyed.records
        try:
            done = await ticket.commit(keyed, (keyed.records,), timeout)
        finally:
            self._keyed -= keyed.records
        if done is not None:
            keyed.stored(unwrap(done)[0].append.acks)
        response = keyed.response()
        seen.done, seen.repeats, seen.response = done, keyed.repeats, response
        return response

    @call("EventBus/PublishStream", Free.SERVICE, raw=True)
    async def publish_stream(self, requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        """Serve a pipelined stream of serialised requests, and yield their results in order."""
        counted = ExitStack()
        try:
            await self._intake.quotas.catch_up()
            counted.enter_context(self._intake.quotas.stream())
        except HoldfastError as error:
            await abort(context, error)
        stream = StreamWindow(self._limits, self._emit)
        incoming = Incoming(requests, context, self._admission)
        stream.reader = reader = asyncio.create_task(self._read(incoming, stream))
        self._streams.add(stream)
        self._admission.streams += 1
        try:
            while await stream.head_ready():
                response = bus_pb2.PublishStreamResponse()
                for entry in stream.take_ready():
                    self._admission.leave(entry.size)
                    if entry.reserved:
                        response.reserved_request_id = entry.request_id
                        continue
                    result = response.results.add(request_id=entry.request_id)
                    _fill(result, entry)
                    if _is_unknown_producer(result):
                        continue
                    if result.HasField("error") and not self._count_refusal(result.error.reason, entry.topic):
                        continue
                    if self._emit is not None:
                        self._emit(_handled_entry(entry, result))
                if self._wants_reservations(incoming, stream):
                    response.reserve_first = True
                yield response.SerializeToString()
            if stream.closing:
                raise stopping_error()
            await reader
        except Exception as error:  # noqa: BLE001  (reported to the caller as a status)
            await abort(context, error)
        finally:
            counted.close()
            self._streams.discard(stream)
            self._admission.streams -= 1
            reader.cancel()
            for entry in stream.take_all():
                # The operations will still be committed. Only their answers are dropped.
                self._admission.leave(entry.size)

    def _wants_reservations(self, incoming: Incoming, stream: StreamWindow) -> bool:
        """Tell whether to ask a stream for reservations. A critical stream is asked only after a refusal."""
        return stream.reservation.wanted or (
            self._admission.oversubscribed and stream.reservation.expects_small and not incoming.urgent
        )

    def _check_size(self, size: int) -> None:
        # A larger request could never be admitted, so its error must not be retriable.
        limit = self._limits.max_inflight_bytes
        if size > limit:
            raise RecordTooLargeError(
                f"a request of {size} bytes; at most {self._limits.max_request_bytes} bytes of payload are "
                "allowed",
                metadata={"field": "request", "limit": str(self._limits.max_request_bytes)},
            )

    async def _read(self, incoming: Incoming, stream: StreamWindow) -> None:
        try:
            # Each request is read in its own call, so that its bytes are freed before the next wait.
            while await self._read_one(incoming, stream):
                pass
        finally:
            incoming.give_back()
            stream.reservation.cancel()
            stream.end()

    async def _read_one(self, incoming: Incoming, stream: StreamWindow) -> bool:
        """Start a stream's next request; return False at the end of the stream."""
        raw = await incoming.next(stream)
        if raw is None:
            return False
        # An oversized request is refused and dropped below, so it needs no room beyond the limit.
        size = min(len(raw), self._limits.max_inflight_bytes)
        await stream.room_for(size)
        await incoming.admit(size)
        entry = InFlight(size)
        if self._emit is not None:
            entry.started = time.perf_counter()
        try:
            self._check_size(len(raw))
            request = parse_publish(raw)
            entry.request_id = request.message.request_id
            entry.topic = request.message.topic
            if self._emit is not None and request.message.traces:
                entry.traces = request.message.traces
            if stream.refusal is not None and not request.message.resumes:
                entry.may_resume = True
                raise stream.refusal.copy()
            stream.refusal = None
            stream.reservation.note_size(request.message.reserve_bytes or size)
            if request.message.reserve_bytes:
                await self._reserve(request, entry, incoming, stream)
            else:
                await self._start(request, entry, incoming, stream)
        except HoldfastError as error:
            let_go(error)
            entry.error = error
        except BaseException:
            self._admission.leave(size)
            raise
        stream.add(entry)
        return True

    async def _reserve(
        self, request: Parsed, entry: InFlight, incoming: Incoming, stream: StreamWindow
    ) -> None:
        """Pass a reservation through the guards, and keep its ticket for the stream's next request."""
        message = request.message
        stream.reservation.cancel()
        stream.reservation.wanted = True
        if message.records or message.batches or request.batches:
            raise invalid("reserve_bytes", "a reservation must not have records")
        self._check_size(message.reserve_bytes)
        # Reserve only after all earlier requests are answered. Answers go out in order, so until then the
        # client would not learn of the reservation, and its capacity would lie unused.
        await stream.room_for(message.reserve_bytes, 0)
        ticket = await self._admit(message, message.reserve_bytes, entry, incoming, stream)
        incoming.urgent = ticket.priority is Priority.CRITICAL
        stream.reservation.hold(message, ticket)
        stream.reservation.wanted = self._intake.shedder.overloaded
        entry.reserved = True

    async def _admit(
        self,
        message: bus_pb2.PublishRequest,
        size: int,
        entry: InFlight,
        incoming: Incoming,
        stream: StreamWindow,
    ) -> Ticket:
        """Pass a stream's request or reservation through the guards, and note a refusal in the stream."""
        try:
            return await self._intake.admit(
                ((entry.topic, size),),
                self._default_timeout,
                asked=message.priority,
                refuse=message.takes_refusals,
                usage=stream.usage,
            )
        except OverloadedError as error:
            incoming.urgent = self._is_critical(message)
            if message.takes_refusals:
                # Refuse the later requests too, or the producer's sequence would have a gap.
                stream.refusal = error.copy()
                stream.reservation.wanted = entry.may_resume = True
            raise

    async def _start(
        self, request: Parsed, entry: InFlight, incoming: Incoming, stream: StreamWindow
    ) -> None:
        message = request.message
        ticket = stream.reservation.take(message, entry.size)
        if stream.reservation.wanted:
            stream.reservation.wanted = self._intake.shedder.overloaded
        ticket = ticket or await self._admit(message, entry.size, entry, incoming, stream)
        incoming.urgent = ticket.priority is Priority.CRITICAL
        entry.pause_ms = ticket.pause_ms
        try:
            entry.future = await self._propose(request, ticket, entry, stream)
        except BaseException:
            ticket.release()
            raise
        # Free the capacity as soon as the write ends, so that a client that reads no answers cannot hold it.
        entry.future.add_done_callback(ticket.release)

    async def _propose(
        self, request: Parsed, ticket: Ticket, entry: InFlight, stream: StreamWindow
    ) -> asyncio.Future[Completed]:
        prepared: Prepared = self._encoder.prepare(request, ticket.topics[0], streamed=True)
        if request.message.schema_revision not in (0, ticket.topics[0].schema_revision):
            raise FailedPreconditionError(f"the schema of topic {entry.topic!r} has changed")
        if ticket.topics[0].schema_revision:
            check = SchemaCheck(self._node, ticket.topics[0], request, self._default_timeout, stream.drain)
            if found := await check.invalid_records(
                MAX_INVALID_RECORDS if request.message.takes_invalid_records else 1
            ):
                entry.invalid_records = [record.to_wire() for record in found]
                raise stream_error(found[0], request.message, prepared.records)
        entry.spread = prepared.spread
        deadline = asyncio.get_running_loop().time() + self._default_timeout
        while True:
            try:
                return ticket.propose(prepared.op, (prepared.records,), self._default_timeout)
            except OverloadedError:
                # The stream waits, because refusing this request and accepting the next would leave a gap in
                # the producer's sequence.
                if asyncio.get_running_loop().time() >= deadline:
                    raise
                await asyncio.sleep(_RETRY_S)


@dataclass(slots=True)
class _Observed:
    """Collects the facts about one publish for monitoring."""

    size: int
    started: float
    topic: str = ""
    reason: str = ""
    done: Completed | None = None
    repeats: int = 0
    request: bus_pb2.PublishRequest | None = None
    response: bus_pb2.PublishResponse | None = None

    def handled(self, context: Context) -> PublishHandled:
        """Return the event of the publish, which has ended."""
        if self.request is not None and self.request.traces:
            traces = traced(self.request.traces, self.response)
        else:
            traces = traced_by_call(context, self.response)
        seconds = time.perf_counter() - self.started
        handled = _handled(self.topic, self.size, seconds, self.reason, self.done, traces)
        # Duplicates prove that the topic exists, so it is a safe metric label even if nothing was stored.
        return replace(handled, topic=self.topic, repeats=self.repeats) if self.repeats else handled


def _response(done: Completed, spread: list[int] | None) -> bus_pb2.PublishResponse:
    response = unwrap(done)[0].append
    if spread is not None:
        add_positions(response, spread)
    return response


def _fill(result: bus_pb2.PublishResult, entry: InFlight) -> None:
    error = entry.error
    if entry.future is not None:
        try:
            result.response.CopyFrom(_response(entry.future.result(), entry.spread))
            if entry.pause_ms:
                result.response.pause_ms = entry.pause_ms
            return
        except HoldfastError as refused:
            let_go(refused)
            error = refused
    result.error.CopyFrom(to_wire(error or invalid("request", "not answered")))
    result.may_resume = entry.may_resume
    result.invalid_records.extend(entry.invalid_records)


def _is_unknown_producer(result: bus_pb2.PublishResult) -> bool:
    """Tell whether a refusal only asks an idle producer to begin its sequence again, which needs no person.

    The metrics count such a refusal only under ``call="apply"``.
    """
    return result.error.reason == SequenceGapError.reason and result.error.metadata.get("expected") == "0"


def _handled_entry(entry: InFlight, result: bus_pb2.PublishResult) -> PublishHandled:
    reason = result.error.reason
    done = entry.future.result() if entry.future is not None else None
    found = traced(entry.traces, None if reason else result.response)
    return _handled(entry.topic, entry.size, time.perf_counter() - entry.started, reason, done, found)


def _handled(
    topic: str,
    size: int,
    seconds: float,
    reason: str,
    done: Completed | None,
    traces: tuple[TracedPublish, ...],
) -> PublishHandled:
    records = 0
    if done is not None and done.result is not None and not reason:
        records = sum(ack.count for ack in done.result.append.acks)
    # A topic that does not exist must not become a label: callers could make any number of them.
    shown = topic if records else ""
    return PublishHandled(
        shown, records, size, seconds, reason, done.index if done and not reason else 0, traced=traces
    )
