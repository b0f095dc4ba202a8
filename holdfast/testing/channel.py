"""Gives a client a gRPC channel whose calls go straight to a broker's handlers, without a server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Any, NamedTuple, NoReturn

import grpc

#: A stream's handler waits once this many of its answers are unread.
_WINDOW = 16
_EOF: Any = grpc.aio.EOF  # type: ignore[attr-defined]
_END = object()


class _Details(NamedTuple):
    """Holds the part of ``grpc.HandlerCallDetails`` that generic handlers read."""

    method: str
    invocation_metadata: tuple[()] = ()


class _Context:
    """Tells a gRPC handler about its call, and notes how the call ended."""

    def __init__(self, timeout: float | None = None) -> None:
        self._timeout = timeout
        self.failure: grpc.aio.AioRpcError | None = None

    def time_remaining(self) -> float | None:
        return self._timeout

    def peer(self) -> str:
        return "test"

    def invocation_metadata(self) -> tuple[()]:
        return ()

    async def abort(
        self, code: grpc.StatusCode, details: str = "", trailing_metadata: Iterable[tuple[str, Any]] = ()
    ) -> NoReturn:
        trailing = grpc.aio.Metadata(*trailing_metadata)
        self.failure = grpc.aio.AioRpcError(code, grpc.aio.Metadata(), trailing, details, "")
        raise grpc.aio.AbortError("Locally aborted.")


class LocalChannel:
    """Implements the part of ``grpc.aio.Channel`` that the client uses.

    Args:
        handlers: the gRPC handlers that a broker registers with its server.
        on_call: is called with the path of each call before the call begins.
        before_get: awaited before Erase, Withdraw and each call named Get..., with which clients poll.
    """

    def __init__(
        self,
        handlers: Sequence[grpc.GenericRpcHandler[Any, Any]],
        on_call: Callable[[str], object],
        before_get: Callable[[], Awaitable[object]],
        on_request: Callable[[object], None] = lambda request: None,
    ) -> None:
        self._on_request = on_request
        self._handlers = handlers
        self._on_call = on_call
        self._before_get = before_get
        self._streams: set[LocalStream] = set()
        self._closed = False

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        """See ``grpc.aio.Channel.get_state``."""
        return grpc.ChannelConnectivity.READY

    def unary_unary(
        self, path: str, request_serializer: Any, response_deserializer: Any
    ) -> Callable[..., Awaitable[Any]]:
        """See ``grpc.aio.Channel.unary_unary``."""

        async def call(request: Any, *, timeout: float | None = None, metadata: object = ()) -> Any:
            behaviour = self._method(path).unary_unary
            self._on_request(request)
            if "/Get" in path or path.endswith(("/Erase", "/Withdraw")):
                await self._before_get()
            context = _Context(timeout)
            try:
                answer = await behaviour(request_serializer(request), context)
            except grpc.aio.AbortError:
                assert context.failure is not None
                raise context.failure from None
            return response_deserializer(answer)

        return call

    def unary_stream(
        self, path: str, request_serializer: Any, response_deserializer: Any
    ) -> Callable[..., LocalStream]:
        """See ``grpc.aio.Channel.unary_stream``."""

        def call(request: Any, *, metadata: object = ()) -> LocalStream:
            behaviour = self._method(path).unary_stream
            self._on_request(request)
            raw = request_serializer(request)
            return self._begin(LocalStream(lambda _, context: behaviour(raw, context), response_deserializer))

        return call

    def stream_stream(
        self, path: str, request_serializer: Any, response_deserializer: Any
    ) -> Callable[..., LocalStream]:
        """See ``grpc.aio.Channel.stream_stream``."""

        def call(*, metadata: object = ()) -> LocalStream:
            behaviour = self._method(path).stream_stream
            return self._begin(LocalStream(behaviour, response_deserializer, request_serializer))

        return call

    async def close(self, grace: float | None = None) -> None:
        """Cancel the calls in flight."""
        self._closed = True
        streams, self._streams = self._streams, set()
        for stream in streams:
            stream.cancel()
        await asyncio.gather(*[stream.task for stream in streams], return_exceptions=True)

    def _begin(self, stream: LocalStream) -> LocalStream:
        self._streams.add(stream)
        stream.task.add_done_callback(lambda _: self._streams.discard(stream))
        return stream

    def _method(self, path: str) -> Any:
        if self._closed:
            raise grpc.aio.UsageError("Channel is closed.")
        self._on_call(path)
        details: Any = _Details(path)
        for each in self._handlers:
            if (method := each.service(details)) is not None:
                return method
        nothing = grpc.aio.Metadata()
        raise grpc.aio.AioRpcError(grpc.StatusCode.UNIMPLEMENTED, nothing, nothing, "Method not found!", None)


class LocalStream:
    """Carries a call that has a stream of responses, and perhaps a stream of requests.

    Args:
        behaviour: the gRPC handler, which is called with the requests and the context.
    """

    def __init__(
        self,
        behaviour: Callable[[AsyncIterator[bytes], Any], AsyncIterator[bytes]],
        deserialize: Callable[[bytes], Any],
        serialize: Callable[[Any], bytes] | None = None,
    ) -> None:
        self._behaviour = behaviour
        self._deserialize = deserialize
        self._serialize = serialize
        self._context = _Context()
        #: An entry of None ends the stream of requests.
        self._requests: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._answers: asyncio.Queue[Any] = asyncio.Queue(_WINDOW)
        self._cancelled = False
        self._over = False
        self.task = asyncio.get_running_loop().create_task(self._serve())

    async def write(self, request: Any) -> None:
        if self.done():
            raise asyncio.InvalidStateError("RPC already finished.")
        self._requests.put_nowait(request if self._serialize is None else self._serialize(request))

    async def done_writing(self) -> None:
        self._requests.put_nowait(None)

    async def read(self) -> Any:
        if not self._over:
            answer = await self._answers.get()
            if answer is not _END:
                return self._deserialize(answer)
            self._over = True
        if self._cancelled:
            raise asyncio.CancelledError
        if self._context.failure is not None:
            raise self._context.failure
        return _EOF

    async def __aiter__(self) -> AsyncIterator[Any]:
        while (answer := await self.read()) is not _EOF:
            yield answer

    def cancel(self) -> bool:
        if self.done():
            return False
        self._cancelled = True
        self.task.cancel()
        while not self._answers.empty():
            self._answers.get_nowait()
        self._answers.put_nowait(_END)
        return True

    def done(self) -> bool:
        return self._over or self._cancelled

    async def code(self) -> grpc.StatusCode:
        if self._cancelled:
            return grpc.StatusCode.CANCELLED
        return grpc.StatusCode.OK if self._context.failure is None else self._context.failure.code()

    async def details(self) -> str:
        return "" if self._context.failure is None else self._context.failure.details() or ""

    async def _serve(self) -> None:
        try:
            async for answer in self._behaviour(self._arrived(), self._context):
                await self._answers.put(answer)
        except grpc.aio.AbortError:
            pass  # The context holds the reason for the abort.
        await self._answers.put(_END)

    async def _arrived(self) -> AsyncIterator[bytes]:
        while (request := await self._requests.get()) is not None:
            yield request
