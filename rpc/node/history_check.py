"""Refuses the calls of clients that mean another history than this broker's.

gRPC reconnects without telling its caller, so a status call proves nothing about the broker that gets the
next call. Therefore clients name their history in the metadata of each call.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from inspect import isasyncgenfunction
from typing import TYPE_CHECKING, Any

import grpc

from holdfast.errors import HistoryChangedError, UnavailableError
from holdfast.headers import HISTORY_METADATA
from holdfast.rpc.node.handlers import Context
from holdfast.rpc.node.status import abort

if TYPE_CHECKING:
    Method = grpc.RpcMethodHandler[Any, Any]
    Handler = grpc.GenericRpcHandler[Any, Any]
else:  # They have type parameters only for mypy.
    Method, Handler = grpc.RpcMethodHandler, grpc.GenericRpcHandler

#: This call tells a client the broker's history.
_GET_STATUS = "/holdfast.v1.Cluster/GetStatus"
_KINDS = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")


def check_history(named: str, own: bytes) -> None:
    """Check the history that a client has named, in hexadecimal digits.

    Raises:
        HistoryChangedError: this broker has another history.
        UnavailableError: this broker does not know its history yet, so it may get any.
    """
    if not own:
        raise UnavailableError("this broker has not joined its cluster yet; retry at another broker")
    if named.lower() != own.hex():
        raise HistoryChangedError(
            "this broker has another history than the call names: its cluster was restored or recovered, "
            "or is another one. Drop all offsets, and get the history's id from GetStatus",
            metadata={"history": own.hex()},
        )


class HistoryCheck(Handler):
    """Serves the methods of one service behind the check. Calls that name no history pass.

    Args:
        own: returns this broker's history; empty: it is not known yet.
    """

    def __init__(self, service: Handler, own: Callable[[], bytes]) -> None:
        self._service = service
        self._own = own
        self._methods: dict[str, Method] = {}

    def service(self, details: grpc.HandlerCallDetails) -> Method | None:
        """Find the method of a call; None if this service lacks it."""
        path = details.method
        if path == _GET_STATUS:
            return self._service.service(details)
        if path not in self._methods:
            inner: Any = self._service.service(details)
            if inner is None:
                return None
            kind = next(kind for kind in _KINDS if getattr(inner, kind) is not None)
            self._methods[path] = inner._replace(**{kind: self._checked(getattr(inner, kind))})
        return self._methods[path]

    def _checked(self, behaviour: Any) -> Any:
        async def answer(request: Any, context: Context) -> Any:
            await self._check(context)
            served = behaviour(request, context)
            del request  # see status.abort
            return await served

        async def stream(request: Any, context: Context) -> AsyncIterator[Any]:
            await self._check(context)
            served = behaviour(request, context)
            del request  # see status.abort
            async with aclosing(served) as answers:
                async for each in answers:
                    yield each
                    del each

        return stream if isasyncgenfunction(behaviour) else answer

    async def _check(self, context: Context) -> None:
        for key, value in context.invocation_metadata() or ():
            if key == HISTORY_METADATA:
                try:
                    check_history(str(value), self._own())
                except (HistoryChangedError, UnavailableError) as error:
                    await abort(context, error)
