"""Tracks and limits a PublishStream's requests in flight, and decides when to read the next one.

A read makes gRPC receive a whole message, however large. So on a crowded node, a stream reads only when there
is room for a request of the same size as its last one.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Any

import grpc

from holdfast.cluster.ports import EventSink
from holdfast.cluster.results import Completed
from holdfast.errors import HoldfastError
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.overload.load_shedding import Usage
from holdfast.rpc.services.publish.reservation import Reservation
from holdfast.rpc.settings import Limits
from holdfast.v1 import bus_pb2

#: One response carries at most this many results.
_RESULTS_PER_MESSAGE = 4096
#: ``read`` returns this value at the end of the stream. gRPC's type stubs lack it.
_EOF: Any = grpc.aio.EOF  # type: ignore[attr-defined]
#: Room for an expected request is kept only this long, because the client may have nothing more to send.
_EXPECTED_S = 0.25


@dataclass(eq=False, slots=True)
class InFlight:
    """Holds a stream's request, which either waits for ``future`` or has failed with ``error``."""

    size: int
    request_id: int = 0
    future: asyncio.Future[Completed] | None = None
    spread: list[int] | None = None
    error: HoldfastError | None = None
    topic: str = ""
    started: float = 0.0  # This field and the next are set only for telemetry.
    traces: Iterable[bus_pb2.RecordTrace] = ()
    pause_ms: int = 0  # The producer is asked to pause this long.
    may_resume: bool = False  # The request was refused early, so the stream can continue.
    reserved: bool = False  # The request is an admitted reservation, which has no result.
    invalid_records: Iterable[bus_pb2.InvalidRecord] = ()

    @property
    def ready(self) -> bool:
        return self.future is None or self.future.done()


class Incoming:
    """Reads a stream's requests, each when the node has room for it.

    The ``read`` of ``context`` is preferred to ``requests``, because gRPC's iterator keeps each message in
    memory until the next one arrives.
    """

    def __init__(self, requests: AsyncIterator[bytes], context: Any, admission: Admission) -> None:
        read = getattr(context, "read", None)
        self._read: Callable[[], Awaitable[Any]] = read or (lambda: anext(requests, _EOF))
        self._admission = admission
        #: The stream's last request had critical records.
        self.urgent = False
        self._expected = 0
        self._kept = 0
        self._lapse: asyncio.TimerHandle | None = None

    async def next(self, flow: StreamWindow) -> bytes | None:
        """Read a request, or return None at the end of the stream. The caller then calls ``admit``."""
        # Reserve no room after a refusal, because the next request may come much later.
        if self._admission.crowded and flow.refusal is None:
            # Wait until the stream uses less than its share of the capacity before reserving more. A client
            # at its limit sends nothing until it gets answers, so an earlier reservation would lie unused.
            await flow.room_for(self._expected, self._admission.share)
            if self._expected:
                await self._keep_room()
        else:
            await flow.room_for(self._expected)
        raw = await self._read()
        return None if raw is _EOF else raw

    async def admit(self, size: int) -> None:
        """Count a request that was read as under way, once there is room for it."""
        self._expected = size
        if self._lapse is None:
            await self._admission.enter_wait(size, urgent=self.urgent)
            return
        self._lapse.cancel()
        self._lapse = None
        self._admission.resize(self._kept, size)

    def give_back(self) -> None:
        """Release the capacity that was reserved for the next request, if any."""
        if self._lapse is not None:
            self._lapse.cancel()
            self._lapse = None
            self._admission.leave(self._kept)

    async def _keep_room(self) -> None:
        await self._admission.enter_wait(self._expected, urgent=self.urgent)
        self._kept = self._expected
        self._lapse = asyncio.get_running_loop().call_later(_EXPECTED_S, self.give_back)


class StreamWindow:
    """Tracks and limits the requests that one PublishStream has in flight, in order."""

    def __init__(self, limits: Limits, emit: EventSink | None = None) -> None:
        self._max_requests = limits.stream_inflight_requests
        self._max_bytes = max(limits.stream_inflight_bytes, limits.max_request_bytes)
        self._entries: deque[InFlight] = deque()
        self._bytes = 0
        self._ended = False
        self._changed: asyncio.Future[None] | None = None  # The writer awaits this for a new entry.
        self._room: asyncio.Future[None] | None = None  # The reader awaits this for room.
        self.reader: asyncio.Task[None] | None = None
        self.closing = False
        #: The load shedder counts this stream's calls and bytes here.
        self.usage = Usage()
        #: After a refusal for overload, requests fail with this error until the client sets ``resumes``.
        self.refusal: HoldfastError | None = None
        self.reservation = Reservation(emit)

    def close(self) -> None:
        """Stop reading requests, because the broker stops."""
        self.closing = True
        if self.reader is not None:
            self.reader.cancel()

    async def room_for(self, size: int, most: int | None = None) -> None:
        """Wait until the stream has room for a request of this size, or has no request in flight.

        Args:
            most: bytes that the stream may have under way now.
        """
        most = self._max_bytes if most is None else min(most, self._max_bytes)
        while self._entries and (len(self._entries) >= self._max_requests or self._bytes + size > most):
            self._room = asyncio.get_running_loop().create_future()
            await self._room

    async def drain(self) -> None:
        """Wait until the log has decided all requests in flight, whether or not the client reads results."""
        if futures := [entry.future for entry in self._entries if entry.future is not None]:
            await asyncio.wait(futures)

    def add(self, entry: InFlight) -> None:
        self._entries.append(entry)
        self._bytes += entry.size
        _resolve(self._changed)

    def end(self) -> None:
        self._ended = True
        _resolve(self._changed)

    async def head_ready(self) -> bool:
        """Wait until the oldest request is answered; False when there will be none."""
        while not self._entries:
            if self._ended:
                return False
            self._changed = asyncio.get_running_loop().create_future()
            await self._changed
        future = self._entries[0].future
        if future is not None and not future.done():
            await future
        return True

    def take_ready(self) -> list[InFlight]:
        """Remove and return the answered requests at the head, in order."""
        entries = self._entries
        taken: list[InFlight] = []
        while entries and entries[0].ready and len(taken) < _RESULTS_PER_MESSAGE:
            entry = entries.popleft()
            self._bytes -= entry.size
            taken.append(entry)
        _resolve(self._room)
        return taken

    def take_all(self) -> list[InFlight]:
        taken = list(self._entries)
        self._entries.clear()
        return taken


def _resolve(future: asyncio.Future[None] | None) -> None:
    if future is not None and not future.done():
        future.set_result(None)
