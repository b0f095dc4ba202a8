"""Lets gRPC's asyncio server take in several new calls in one round of a busy event loop.

By default the server asks gRPC's core for one call of each method, and for the next only after that
(``AioServer._server_main_loop`` in grpcio 1.85). Each answer queues behind the messages of all open streams,
so a busy broker takes in some twenty calls a second: too few when all clients come to a new leader. gRPC's
C++ server keeps many requests open; Python's has no setting for it.

This overrides two private methods. A grpcio without them serves calls at its own pace; the broker warns then.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import grpc
from grpc._cython import cygrpc  # type: ignore[attr-defined]

#: The server accepts this many calls of one method at once. gRPC holds their messages until they are served.
AT_ONCE = 16

_AioServer: Any = cygrpc.AioServer
#: Whether grpcio keeps a queue for each registered method. Version 1.84 does, and 1.82 does not.
SUPPORTED = hasattr(_AioServer, "_make_request_call_future")


class _Requests:
    """Keeps ``AT_ONCE`` requests for calls of one method open, and hands out their results as they come."""

    def __init__(self, request: Callable[[], asyncio.Future[Any]]) -> None:
        self._request = request
        self._answered: deque[asyncio.Future[Any]] = deque()
        self._waiter: asyncio.Future[Any] | None = None
        self._closed = False
        for _ in range(AT_ONCE - 1):
            request().add_done_callback(self._on_answer)

    def next(self) -> asyncio.Future[Any]:
        """Return the future of the next call, and request another in its place."""
        self._request().add_done_callback(self._on_answer)
        if self._answered:
            return self._answered.popleft()
        self._waiter = asyncio.get_running_loop().create_future()
        return self._waiter

    def close(self) -> None:
        """Drop the calls that were not handed out, which cancels them: a stopping server waits for each."""
        self._closed = True
        self._answered.clear()

    def _on_answer(self, request: asyncio.Future[Any]) -> None:
        if request.cancelled():
            return
        failure = request.exception()  # All open requests fail when the server stops.
        waiter, self._waiter = self._waiter, None
        if waiter is None or waiter.done():
            if not self._closed:
                self._answered.append(request)
        elif failure is None:
            waiter.set_result(request.result())
        else:
            waiter.set_exception(failure)


class _Server(_AioServer):  # type: ignore[misc]
    _requests: dict[bytes, _Requests] | None = None

    async def _server_main_loop(self, *arguments: Any) -> None:
        self._requests = {}
        try:
            await super()._server_main_loop(*arguments)
        finally:
            while self._requests:
                self._requests.popitem()[1].close()

    def _make_request_call_future(self, *arguments: Any) -> Any:
        request = partial(super()._make_request_call_future, *arguments)
        match arguments:
            case [bytes(method)] if self._requests is not None:
                if method not in self._requests:
                    self._requests[method] = _Requests(request)
                return self._requests[method].next()
        # Other methods, such as Publish, take in one call at a time, so that a flood waits inside gRPC.
        return request()


def server(options: Sequence[tuple[str, int]]) -> grpc.aio.Server:
    """Make a server that takes in several calls at once of each *registered* method."""
    cygrpc.AioServer = _Server
    try:
        return grpc.aio.server(options=options)
    finally:
        cygrpc.AioServer = _AioServer
