"""A node's process as its clients see it, and calls as its handlers have them."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple, NoReturn

import grpc

from holdfast.chaos.sim.environment.loop import SimLoop
from holdfast.chaos.sim.rpc.calls import ClientCall, StreamCall, UnaryCall
from holdfast.chaos.sim.rpc.network import Wire
from holdfast.chaos.sim.rpc.status import OK, OVERHEAD, WINDOW, Metadata, Status


class _CallDetails(NamedTuple):
    method: str
    invocation_metadata: Metadata = ()


class SimServer:
    """A node's process as its clients see it: handlers on the node's loop."""

    def __init__(
        self,
        address: str,
        loop: SimLoop,
        handlers: Sequence[grpc.GenericRpcHandler[Any, Any]],
    ) -> None:
        self.address = address
        self.loop = loop
        self._handlers = handlers
        self._methods: dict[str, Any] = {}

    def accept(self, wire: Wire, call: ClientCall, request: bytes | None) -> ServerCall | None:
        """A call has arrived; None when nobody is there any more."""
        if self.loop.dead or call.done():
            return None
        method = self._methods.get(call.path)
        if method is None:
            details: Any = _CallDetails(call.path)
            for handler in self._handlers:
                method = handler.service(details)
                if method is not None:
                    self._methods[call.path] = method
                    break
        served = ServerCall(self, wire, call)
        wire.server_calls[served] = None
        served.start(method, request)
        return served


class ServerCall:
    """One call on the server; the context its handler is given."""

    def __init__(self, server: SimServer, wire: Wire, call: ClientCall) -> None:
        self._loop = server.loop
        self._wire = wire
        self._call = call
        self._task: asyncio.Task[None] | None = None
        self._arrived: deque[bytes] = deque()
        self._half_closed = False
        self._reader: asyncio.Future[None] | None = None
        self._unread = 0
        self._writer: asyncio.Future[None] | None = None
        self._ended = False
        self._client_closed = False
        self._trailing: Metadata = ()
        self._code = OK
        self._details = ""
        self._callbacks: list[Callable[[Any], None]] = []

    def start(self, method: Any, request: bytes | None) -> None:
        if method is None:
            self._finish(Status(grpc.StatusCode.UNIMPLEMENTED, "Method not found!"))
        elif method.unary_unary is not None:
            self._task = self._loop.create_task(self._unary(method.unary_unary, request))
        elif method.unary_stream is not None:
            self._task = self._loop.create_task(self._stream(method.unary_stream, request))
        else:
            self._task = self._loop.create_task(self._stream(method.stream_stream, self._requests()))

    async def _unary(self, behaviour: Any, request: bytes | None) -> None:
        try:
            answer = await behaviour(request, self)
        except grpc.aio.AbortError:
            return
        except Exception as error:  # noqa: BLE001  (reported)
            self._failed(error)
            return
        if not self._ended:
            self._finish(Status(self._code, self._details, self._trailing), answer)

    async def _stream(self, behaviour: Any, request: Any) -> None:
        try:
            async for answer in behaviour(request, self):
                if self._ended:
                    return
                await self._write(answer)
        except grpc.aio.AbortError:
            return
        except Exception as error:  # noqa: BLE001  (reported)
            self._failed(error)
            return
        if not self._ended:
            self._finish(Status(self._code, self._details, self._trailing))

    async def _write(self, answer: bytes) -> None:
        call = self._call
        assert isinstance(call, StreamCall)
        while self._unread >= WINDOW:
            self._writer = self._loop.create_future()
            await self._writer
        self._unread += len(answer) + OVERHEAD
        self._wire.to_client(partial(call.message, answer), len(answer))

    def was_read(self, size: int) -> None:
        self._unread -= size + OVERHEAD
        writer = self._writer
        if writer is not None and self._unread < WINDOW and not writer.done():
            self._writer = None
            writer.set_result(None)

    def _failed(self, error: Exception) -> None:
        self._loop.call_exception_handler(
            {"message": f"{self._call.path} failed unexpectedly: {error!r}", "exception": error}
        )
        if not self._ended:
            self._finish(Status(grpc.StatusCode.UNKNOWN, f"Unexpected {type(error)}: {error}"))

    def _finish(self, status: Status, answer: bytes | None = None) -> None:
        if self._ended:
            return
        self._ended = True
        self._wire.server_calls.pop(self, None)
        call = self._call
        if isinstance(call, UnaryCall):
            call.sent_at = self._wire.world.now
            self._wire.to_client(partial(call.answered, answer, status), len(answer or b""))
        else:
            assert isinstance(call, StreamCall)
            self._wire.to_client(partial(call.ended, status))
        for callback in self._callbacks:
            self._loop.call_soon(callback, self)

    # -- what the client does ---------------------------------------------------------------

    def message(self, raw: bytes) -> None:
        if not self._ended:
            self._arrived.append(raw)
            self._wake_reader()

    def half_close(self) -> None:
        self._half_closed = True
        self._wake_reader()

    def client_closed(self) -> None:
        """The client cancelled, ran out of time, or is gone: the handler is cancelled."""
        self._wire.server_calls.pop(self, None)
        if self._ended:
            return
        self._ended = self._client_closed = True
        if self._task is not None:
            self._task.cancel()
        for callback in self._callbacks:
            self._loop.call_soon(callback, self)

    def _wake_reader(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None and not reader.done():
            reader.set_result(None)

    async def _requests(self) -> AsyncIterator[bytes]:
        call = self._call
        assert isinstance(call, StreamCall)
        while True:
            while not self._arrived:
                if self._client_closed:
                    raise asyncio.CancelledError
                if self._half_closed:
                    return
                self._reader = self._loop.create_future()
                await self._reader
            raw = self._arrived.popleft()
            call.was_read(len(raw))
            yield raw

    # -- the handler's context ------------------------------------------------------------------

    async def abort(
        self,
        code: grpc.StatusCode,
        details: str = "",
        trailing_metadata: Iterable[tuple[str, str | bytes]] = (),
    ) -> NoReturn:
        if self._ended and not self._client_closed:
            raise grpc.aio.UsageError("Abort already called!")
        self._finish(Status(code, details, (*self._trailing, *trailing_metadata)))
        raise grpc.aio.AbortError("Locally aborted.")

    def time_remaining(self) -> float | None:
        return self._call.time_remaining()

    def peer(self) -> str:
        return f"ipv4:{self._wire.client}"

    def invocation_metadata(self) -> Metadata:
        return self._call.metadata

    def set_trailing_metadata(self, trailing_metadata: Iterable[tuple[str, str | bytes]]) -> None:
        self._trailing = tuple(trailing_metadata)

    def set_code(self, code: grpc.StatusCode) -> None:
        self._code = code

    def set_details(self, details: str) -> None:
        self._details = details

    def add_done_callback(self, callback: Callable[[Any], None]) -> None:
        self._callbacks.append(callback)

    def cancelled(self) -> bool:
        return self._client_closed

    def done(self) -> bool:
        return self._ended
