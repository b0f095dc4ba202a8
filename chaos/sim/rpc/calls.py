"""Calls as the client has them: awaitable, or streams."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Generator
from functools import partial
from typing import Any, Protocol

import grpc

from holdfast.chaos.sim.environment.loop import SimLoop
from holdfast.chaos.sim.environment.world import Entry, World
from holdfast.chaos.sim.rpc.network import ClientNetwork, ServerEnd, Wire
from holdfast.chaos.sim.rpc.status import OK, OVERHEAD, WINDOW, Metadata, Status

EOF: Any = grpc.aio.EOF  # type: ignore[attr-defined]


def as_metadata(pairs: Metadata) -> grpc.aio.Metadata:
    return grpc.aio.Metadata(*pairs)


class Channel(Protocol):
    """Says what a call needs of its channel."""

    network: ClientNetwork
    loop: SimLoop

    def ended(self, call: ClientCall) -> None: ...


class ClientCall:
    """What calls of all kinds have in common."""

    def __init__(
        self,
        channel: Channel,
        path: str,
        deserialize: Any,
        timeout: float | None,
        metadata: Metadata,
    ) -> None:
        self.path = path
        self.metadata = metadata
        self.deadline: float | None = None
        self._channel = channel
        self._loop = channel.loop
        self._deserialize = deserialize
        self._status: Status | None = None
        self._cancelled = False
        self._wire: Wire | None = None
        self._peer: ServerEnd | None = None
        self._ended: asyncio.Future[None] | None = None
        self._callbacks: list[Callable[[Any], None]] = []
        self._timer: Entry | None = None
        if timeout is not None:
            world = channel.network.world
            self.deadline = world.now + max(0.0, timeout)
            self._timer = world.at(self.deadline, self._late)

    # -- as grpc.aio has it ------------------------------------------------------------------

    def done(self) -> bool:
        return self._status is not None

    def cancelled(self) -> bool:
        return self._status is not None and self._status.code is grpc.StatusCode.CANCELLED

    def cancel(self) -> bool:
        if self._status is not None:
            return False
        self._cancelled = True
        self._give_up(Status(grpc.StatusCode.CANCELLED, "Locally cancelled by application!"))
        return True

    def add_done_callback(self, callback: Callable[[Any], None]) -> None:
        if self._status is None:
            self._callbacks.append(callback)
        else:
            self._loop.call_soon(callback, self)

    def time_remaining(self) -> float | None:
        return None if self.deadline is None else max(0.0, self.deadline - self._channel.network.world.now)

    async def code(self) -> grpc.StatusCode:
        return (await self._final()).code

    async def details(self) -> str:
        return (await self._final()).details

    async def initial_metadata(self) -> grpc.aio.Metadata:
        return grpc.aio.Metadata()

    async def trailing_metadata(self) -> grpc.aio.Metadata:
        return as_metadata((await self._final()).trailing)

    async def wait_for_connection(self) -> None:
        if self._status is not None:
            self._raise_for_status()

    # -- for the wire --------------------------------------------------------------------------

    def connected(self, wire: Wire) -> None:
        self._wire = wire
        wire.client_calls[self] = None

    def broken(self, status: Status) -> None:
        """The connection failed: no answer will come."""
        self._end(status)

    def _late(self) -> None:
        self._timer = None
        if self._status is None:
            self._give_up(Status(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded"))

    def _give_up(self, status: Status) -> None:
        wire = self._wire
        if wire is not None:
            wire.to_server(self._tell_server)
        self._end(status)

    def _tell_server(self) -> None:
        if self._peer is not None:
            self._peer.client_closed()

    def _end(self, status: Status) -> None:
        if self._status is not None:
            return
        self._status = status
        if self._timer is not None:
            World.cancel(self._timer)
            self._timer = None
        if self._wire is not None:
            self._wire.client_calls.pop(self, None)
        self._channel.ended(self)
        if self._ended is not None and not self._ended.done():
            self._ended.set_result(None)
        for callback in self._callbacks:
            self._loop.call_soon(callback, self)
        self._wake()

    def _wake(self) -> None:
        raise NotImplementedError

    async def _final(self) -> Status:
        while self._status is None:
            if self._ended is None:
                self._ended = self._loop.create_future()
            await asyncio.shield(self._ended)
        return self._status

    def _raise_for_status(self) -> None:
        status = self._status
        assert status is not None
        if self._cancelled:
            raise asyncio.CancelledError
        if status.code is not OK:
            raise grpc.aio.AioRpcError(
                status.code,
                grpc.aio.Metadata(),
                as_metadata(status.trailing),
                details=status.details,
                debug_error_string="",
            )


class UnaryCall(ClientCall):
    """One request, one answer; awaitable."""

    def __init__(
        self,
        channel: Channel,
        path: str,
        deserialize: Any,
        timeout: float | None,
        metadata: Metadata,
        request: bytes,
    ) -> None:
        super().__init__(channel, path, deserialize, timeout, metadata)
        self._request = request
        self._answer: bytes | None = None
        #: The true time at which the server sent its answer. Only a simulation can know it.
        self.sent_at: float | None = None
        self._done: asyncio.Future[None] = self._loop.create_future()

    def connected(self, wire: Wire) -> None:
        super().connected(wire)
        wire.to_server(partial(self._arrive, wire), len(self._request))

    def _arrive(self, wire: Wire) -> None:
        self._peer = wire.server.accept(wire, self, self._request)

    def answered(self, data: bytes | None, status: Status) -> None:
        if self._status is None:
            self._answer = data
            self._end(status)

    def _wake(self) -> None:
        if not self._done.done():
            self._done.set_result(None)

    def __await__(self) -> Generator[Any, None, Any]:
        try:
            yield from self._done
        except asyncio.CancelledError:
            if self._status is None:
                self.cancel()
            raise
        self._raise_for_status()
        assert self._answer is not None
        return self._answer if self._deserialize is None else self._deserialize(self._answer)


class StreamCall(ClientCall):
    """A stream of answers, and of requests unless there is just one."""

    def __init__(
        self,
        channel: Channel,
        path: str,
        deserialize: Any,
        timeout: float | None,
        metadata: Metadata,
        request: bytes | None,
        serialize: Any,
    ) -> None:
        super().__init__(channel, path, deserialize, timeout, metadata)
        self._request = request
        self._serialize = serialize
        self._arrived: deque[bytes] = deque()
        self._final_status: Status | None = None
        self._reader: asyncio.Future[None] | None = None
        #: Bytes written that the server has not read.
        self._unread = 0
        self._writers: deque[asyncio.Future[None]] = deque()
        #: Written before there was a connection.
        self._early: list[bytes] = []
        self._half_closed = request is not None
        self._poller: asyncio.Task[None] | None = None

    # -- writing ----------------------------------------------------------------------------

    async def write(self, request: Any) -> None:
        if self._status is not None:
            raise asyncio.InvalidStateError("RPC already finished.")
        if self._half_closed:
            raise asyncio.InvalidStateError('RPC is half closed after calling "done_writing".')
        raw: bytes = request if self._serialize is None else self._serialize(request)
        try:
            while self._unread >= WINDOW or self._wire is None:
                waiter = self._loop.create_future()
                self._writers.append(waiter)
                await waiter
                if self._status is not None:
                    self._raise_for_status()
                    raise asyncio.InvalidStateError("RPC already finished.")
        except asyncio.CancelledError:
            if self._status is None:
                self.cancel()
            raise
        self._unread += len(raw) + OVERHEAD
        self._wire.to_server(partial(self._message_arrives, raw), len(raw))

    async def done_writing(self) -> None:
        if self._status is not None or self._half_closed:
            return
        while self._wire is None:
            waiter = self._loop.create_future()
            self._writers.append(waiter)
            await waiter
            if self._status is not None:
                return
        self._half_closed = True
        self._wire.to_server(self._end_arrives)

    def consume(self, requests: AsyncIterator[Any]) -> None:
        """Write what the iterator gives."""
        self._poller = self._loop.create_task(self._consume(requests))

    async def _consume(self, requests: AsyncIterator[Any]) -> None:
        try:
            async for request in requests:
                try:
                    await self.write(request)
                except grpc.aio.AioRpcError:
                    return
            await self.done_writing()
        except Exception:  # noqa: BLE001  (as gRPC does: the call ends)
            self.cancel()
        except asyncio.CancelledError:
            self.cancel()
            raise

    def _message_arrives(self, raw: bytes) -> None:
        if self._peer is not None:
            self._peer.message(raw)

    def _end_arrives(self) -> None:
        if self._peer is not None:
            self._peer.half_close()

    def was_read(self, size: int) -> None:
        """The server has taken a message: there is room for another."""
        self._unread -= size + OVERHEAD
        if self._unread < WINDOW:
            self._wake_writers()

    def _wake_writers(self) -> None:
        writers, self._writers = self._writers, deque()
        for waiter in writers:
            if not waiter.done():
                waiter.set_result(None)

    # -- reading ------------------------------------------------------------------------------

    async def read(self) -> Any:
        if self._status is not None:
            self._raise_for_status()
            return EOF
        raw = await self._next()
        if raw is None:
            self._raise_for_status()
            return EOF
        return raw if self._deserialize is None else self._deserialize(raw)

    def __aiter__(self) -> AsyncIterator[Any]:
        return self._responses()

    async def _responses(self) -> AsyncIterator[Any]:
        while (raw := await self._next()) is not None:
            yield raw if self._deserialize is None else self._deserialize(raw)
        self._raise_for_status()

    async def _next(self) -> bytes | None:
        while not self._arrived:
            if self._status is not None:
                return None
            if self._final_status is not None:
                self._end(self._final_status)
                return None
            self._reader = self._loop.create_future()
            try:
                await self._reader
            except asyncio.CancelledError:
                if self._status is None:
                    self.cancel()
                raise
        raw = self._arrived.popleft()
        peer = self._peer
        if peer is not None:
            peer.was_read(len(raw))
        if not self._arrived and self._final_status is not None:
            self._end(self._final_status)
        return raw

    # -- for the wire ----------------------------------------------------------------------------

    def connected(self, wire: Wire) -> None:
        super().connected(wire)
        wire.to_server(partial(self._arrive, wire), len(self._request or b""))
        self._wake_writers()

    def _arrive(self, wire: Wire) -> None:
        self._peer = wire.server.accept(wire, self, self._request)

    def message(self, raw: bytes) -> None:
        if self._status is None:
            self._arrived.append(raw)
            self._wake_reader()

    def ended(self, status: Status) -> None:
        """The server's last word; what it said before can still be read."""
        if self._status is not None:
            return
        self._final_status = status
        if self._arrived:
            return
        self._end(status)

    def _wake(self) -> None:
        self._arrived.clear()
        self._wake_reader()
        self._wake_writers()
        if self._poller is not None and not self._poller.done():
            self._poller.cancel()

    def _wake_reader(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None and not reader.done():
            reader.set_result(None)
