"""Publish and PublishStream.

No interceptors, no per-call objects that are not needed: a publish is parse,
look up, check, propose, await, serialise.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack
from dataclasses import dataclass, replace

import grpc

from holdfast.cluster.ports import EventSink
from holdfast.cluster.results import Completed
from holdfast.errors import (
    DuplicateKeysError,
    HoldfastError,
    OverloadedError,
    RecordTooLargeError,
    UnavailableError,
)
from holdfast.priorities import Priority, priority_of
from holdfast.rpc.access.policy import EVERYTHING, Need, Permissions
from holdfast.rpc.node.bridge import EngineBridge, unwrap
from holdfast.rpc.node.events import PublishHandled, TracedPublish
from holdfast.rpc.node.status import abort, invalid, let_go, to_wire
from holdfast.rpc.node.topic_cache import TopicCache
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.overload.load_shedding import LoadShedder
from holdfast.rpc.overload.publish_gate import PublishGate
from holdfast.rpc.services.publish.keyed_publish import KeyedPublish
from holdfast.rpc.services.publish.publish_request import (
    Parsed,
    Prepared,
    PublishEncoder,
    add_positions,
    parse_publish,
)
from holdfast.rpc.services.publish.publish_stream import Flow, Incoming, InFlight
from holdfast.rpc.services.publish.publish_traces import traced, traced_by_call
from holdfast.rpc.settings import Limits
from holdfast.storage.topics import TopicRow
from holdfast.v1 import bus_pb2

Context = grpc.aio.ServicerContext[bytes, bytes]

_RETRY_S = 0.005
#: Operations proposed for one publish with idempotency keys, before it is told to try again: each
#: but the last met keys that others had just stored.
_ROUNDS = 4
#: Records with idempotency keys under way on this node, beyond which publishes of them are refused:
#: they cost an entry's apply more than their bytes say. Critical ones have an eighth more.
_MAX_KEYED = 10_000


class PublishService:
    """Publishes through the engine.

    Args:
        bridge: the engine.
        topics: looked up per request.
        encoder: checks and encodes requests.
        admission: bounds what this node has in flight.
        limits: of this broker.
        emit: where events go; None: nowhere, and nothing is measured.
        permissions: asked for each topic.
        gate: decides what goes on into the log; None: only by the calls and bytes under way.
    """

    def __init__(
        self,
        bridge: EngineBridge,
        topics: TopicCache,
        encoder: PublishEncoder,
        admission: Admission,
        limits: Limits,
        emit: EventSink | None = None,
        permissions: Permissions = EVERYTHING,
        gate: PublishGate | None = None,
    ) -> None:
        self._gate = gate or PublishGate(LoadShedder(limits.max_inflight_calls, limits.max_inflight_bytes))
        self._bridge = bridge
        self._permissions = permissions
        self._topics = topics
        self._encoder = encoder
        self._admission = admission
        self._limits = limits
        self._default_timeout = limits.default_deadline_ms / 1000
        self._emit = emit
        self._streams: set[Flow] = set()
        self._keyed = 0

    @property
    def observed(self) -> bool:
        """Telemetry is on: serve ``publish_observed``."""
        return self._emit is not None

    def close(self) -> None:
        """Read no more from streams; each ends once what it has read is answered."""
        self._gate.close()
        for stream in self._streams:
            stream.close()

    async def publish(self, raw: bytes, context: Context) -> bytes:
        """One serialised PublishRequest to one serialised PublishResponse."""
        try:
            return await self._publish(raw, context, None)
        except Exception as error:  # noqa: BLE001  (reported to the caller as a status)
            del raw  # see abort
            await abort(context, error)

    async def publish_observed(self, raw: bytes, context: Context) -> bytes:
        """``publish`` for when telemetry is on: the same, measured."""
        emit = self._emit
        if emit is None:
            return await self.publish(raw, context)
        started = time.perf_counter()
        seen = _Observed()
        size = len(raw)
        reason = ""
        try:
            return await self._publish(raw, context, seen)
        except Exception as error:  # noqa: BLE001  (reported to the caller as a status)
            reason = error.reason if isinstance(error, HoldfastError) else "INTERNAL"
            del raw  # see abort
            await abort(context, error)
        finally:
            seconds = time.perf_counter() - started
            handled = _handled(seen.topic, size, seconds, reason, seen.done, seen.traced(context))
            if seen.repeats:
                # Its topic exists, whether anything was stored or not.
                handled = replace(handled, topic=seen.topic, repeats=seen.repeats)
            emit(handled)

    async def _publish(self, raw: bytes, context: Context, seen: _Observed | None) -> bytes:
        size = len(raw)
        self._check_size(size)
        try:
            self._admission.enter(size)
        except OverloadedError:
            if not self._is_critical(raw):
                raise
            self._admission.enter(size, urgent=True)
        try:
            timeout = context.time_remaining()
            if timeout is None:
                timeout = self._default_timeout
            request = parse_publish(raw)
            name = request.message.topic
            if seen is not None:
                seen.topic, seen.request = name, request.message
            if not self._permissions.may_publish(name):
                await self._permissions.demand((Need("publish", "topic", name),))
            topic = self._topics.cached(name) or await self._topics.find(name, timeout)
            message = request.message
            priority = priority_of(topic.priority, message.priority)
            pause_ms = await self._gate.enter(
                [(topic, size)], priority, timeout, refuse=message.takes_refusals
            )
            try:
                prepared = self._encoder.prepare(request, topic)
                self._gate.add_backlog(topic, prepared.records)
                if prepared.keyed is not None:
                    response = await self._bounded_keyed(prepared.keyed, priority, timeout, seen)
                else:
                    done = await self._bridge.propose(prepared.op, timeout)
                    response = _response(done, prepared.spread)
                    if seen is not None:
                        seen.done, seen.response = done, response
            finally:
                self._gate.leave(size, priority)
            if pause_ms:
                response.pause_ms = pause_ms
            return response.SerializeToString()
        finally:
            self._admission.leave(size)

    def _is_critical(self, raw: bytes) -> bool:
        """Whether a request that found no room may use what is kept for critical records."""
        try:
            message = parse_publish(raw).message
        except HoldfastError:
            return False
        topic = self._topics.cached(message.topic)
        return topic is not None and priority_of(topic.priority, message.priority) is Priority.CRITICAL

    async def _bounded_keyed(
        self, keyed: KeyedPublish, priority: Priority, timeout: float, seen: _Observed | None
    ) -> bus_pb2.PublishResponse:
        most = _MAX_KEYED + (_MAX_KEYED >> 3 if priority is Priority.CRITICAL else 0)
        if self._keyed + keyed.records > most:
            raise OverloadedError(f"{self._keyed} records with idempotency keys are under way; try again")
        self._keyed += keyed.records
        try:
            return await self._publish_keyed(keyed, timeout, seen)
        finally:
            self._keyed -= keyed.records

    async def _publish_keyed(
        self, keyed: KeyedPublish, timeout: float, seen: _Observed | None
    ) -> bus_pb2.PublishResponse:
        """Store what is new, and answer what is not.

        Raises:
            OverloadedError: others go on storing the same keys; nothing was stored by this call.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + timeout
        for _ in range(_ROUNDS):
            if not keyed.left:
                break
            done = await self._bridge.propose(keyed.op(), max(0.0, deadline - now()))
            if seen is not None:
                seen.done = done
            result = done.result
            if result is not None and result.error.reason == DuplicateKeysError.reason:
                keyed.repeated(result.marked)
            else:
                keyed.stored(unwrap(done)[0].append.acks)
        if keyed.left:
            raise OverloadedError("others publish the same idempotency keys at the same time; try again")
        response = keyed.response()
        if seen is not None:
            seen.repeats, seen.response = keyed.repeats, response
        return response

    async def publish_stream(self, requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        """Pipelined publishing: serialised requests in, serialised results out, in order."""
        counted = ExitStack()
        if self._gate.quotas is not None:
            try:
                counted.enter_context(self._gate.quotas.stream())
            except HoldfastError as error:
                await abort(context, error)
        stream = Flow(self._limits)
        incoming = Incoming(requests, context, self._admission)
        stream.reader = reader = asyncio.create_task(self._read(incoming, stream))
        self._streams.add(stream)
        self._admission.streams += 1
        try:
            while await stream.head_ready():
                response = bus_pb2.PublishStreamResponse()
                for entry in stream.take_ready():
                    self._admission.leave(entry.size)
                    result = response.results.add(request_id=entry.request_id)
                    _fill(result, entry)
                    if self._emit is not None:
                        self._emit(_handled_entry(entry, result))
                yield response.SerializeToString()
            if stream.closing:
                raise UnavailableError("the broker is stopping; use another one")
            await reader
        except Exception as error:  # noqa: BLE001  (reported to the caller as a status)
            await abort(context, error)
        finally:
            counted.close()
            self._streams.discard(stream)
            self._admission.streams -= 1
            reader.cancel()
            for entry in stream.take_all():
                # The operations go on to commit; only their answers are dropped.
                self._admission.leave(entry.size)

    def _check_size(self, size: int) -> None:
        # Beyond this it could never be admitted, and "try again" would be a lie.
        limit = self._limits.max_inflight_bytes
        if size > limit:
            raise RecordTooLargeError(
                f"a request of {size} bytes; at most {self._limits.max_request_bytes} of payload are taken",
                metadata={"field": "request", "limit": str(self._limits.max_request_bytes)},
            )

    async def _read(self, incoming: Incoming, stream: Flow) -> None:
        try:
            # What was read of a request must not be held while the next one is waited for.
            while await self._read_one(incoming, stream):
                pass
        finally:
            incoming.give_back()
            stream.end()

    async def _read_one(self, incoming: Incoming, stream: Flow) -> bool:
        """Start the next request of a stream; False: there is none."""
        raw = await incoming.next(stream)
        if raw is None:
            return False
        # One that is too large is not held: only its refusal waits in line.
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
            await self._start(request, entry, incoming, stream)
        except HoldfastError as error:
            let_go(error)
            entry.error = error
        except BaseException:
            self._admission.leave(size)
            raise
        stream.add(entry)
        return True

    async def _start(self, request: Parsed, entry: InFlight, incoming: Incoming, stream: Flow) -> None:
        if not self._permissions.may_publish(entry.topic):
            await self._permissions.demand((Need("publish", "topic", entry.topic),))
        topic = self._topics.cached(entry.topic) or await self._topics.find(
            entry.topic, self._default_timeout
        )
        message, size = request.message, entry.size
        priority = priority_of(topic.priority, message.priority)
        incoming.urgent = priority is Priority.CRITICAL
        refuse = message.takes_refusals
        try:
            entry.pause_ms = await self._gate.enter(
                [(topic, size)], priority, self._default_timeout, refuse=refuse, own=stream.usage
            )
        except OverloadedError as error:
            if refuse:
                # Those behind it could only tear a gap into the producer's sequence.
                stream.refusal = error.copy()
                entry.may_resume = True
            raise
        try:
            await self._propose(request, topic, entry)
        except BaseException:
            self._gate.leave(size, priority, stream.usage)
            raise
        if entry.future is not None:
            # Not when the answer is taken: a caller that reads none would hold the room.
            entry.future.add_done_callback(lambda _: self._gate.leave(size, priority, stream.usage))

    async def _propose(self, request: Parsed, topic: TopicRow, entry: InFlight) -> None:
        prepared: Prepared = self._encoder.prepare(request, topic, streamed=True)
        self._gate.add_backlog(topic, prepared.records)
        entry.spread = prepared.spread
        deadline = asyncio.get_running_loop().time() + self._default_timeout
        while True:
            try:
                entry.future = self._bridge.propose(prepared.op, self._default_timeout)
                return
            except OverloadedError:
                # To refuse this one and take the next would tear a gap into the
                # producer's sequence: hold the stream instead.
                if asyncio.get_running_loop().time() >= deadline:
                    raise
                await asyncio.sleep(_RETRY_S)


@dataclass(slots=True)
class _Observed:
    """What telemetry wants to know of a publish."""

    topic: str = ""
    done: Completed | None = None
    repeats: int = 0
    request: bus_pb2.PublishRequest | None = None
    response: bus_pb2.PublishResponse | None = None

    def traced(self, context: Context) -> tuple[TracedPublish, ...]:
        if self.request is not None and self.request.traces:
            return traced(self.request.traces, self.response)
        return traced_by_call(context, self.response)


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
