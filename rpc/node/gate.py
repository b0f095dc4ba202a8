"""Refuses calls that name another history than this broker's, and all calls if it must serve none.

Below the lowest served feature level, only the service ``Cluster`` answers, which can raise the level.

gRPC reconnects without telling its caller, so a status call proves nothing about the broker that gets the
next call. Therefore clients name their history in the metadata of each call.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from inspect import isasyncgenfunction
from typing import TYPE_CHECKING, Any

import grpc

from holdfast.cluster.results import Progress, Role
from holdfast.errors import HistoryChangedError, HoldfastError, OutcomeUnknownError, UnavailableError
from holdfast.headers import HISTORY_METADATA
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.rpc.node.handlers import Context
from holdfast.rpc.node.status import abort, end_call

if TYPE_CHECKING:
    Method = grpc.RpcMethodHandler[Any, Any]
    Handler = grpc.GenericRpcHandler[Any, Any]
else:  # These classes are generic only in the type stubs.
    Method, Handler = grpc.RpcMethodHandler, grpc.GenericRpcHandler

_CLUSTER = "/holdfast.v1.Cluster/"
#: This call tells a client the broker's history.
_GET_STATUS = f"{_CLUSTER}GetStatus"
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


class Gate(Handler):
    """Checks the feature level for each call to one service, and the history if the call names one.

    A standby changes its history when it follows a promoted one. Its open calls end then, because they may
    hold offsets of the former history. They also end when the broker is fenced or has diverged.
    """

    def __init__(self, service: Handler, bridge: EngineBridge, level: FeatureLevel) -> None:
        self._service = service
        self._bridge = bridge
        self._level = level
        self._methods: dict[str, Method] = {}
        #: The tasks of the open calls, each with the history in which its call began.
        self._open: dict[asyncio.Task[Any], tuple[Context, bytes]] = {}
        self._ending: set[asyncio.Task[None]] = set()
        self._known = b"", ""
        bridge.listen(self._end_outdated)

    def _end_outdated(self, progress: Progress) -> None:
        if (progress.history, progress.fence) == self._known:
            return
        self._known = progress.history, progress.fence
        for task, (context, history) in self._open.items():
            if progress.fence or history not in (b"", progress.history):
                error = OutcomeUnknownError(progress.fence or "a standby was promoted during this call")
                ending = task.get_loop().create_task(end_call(task, context, error))
                self._ending.add(ending)
                ending.add_done_callback(self._ending.discard)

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
            checked = self._checked(
                getattr(inner, kind), lasts="stream" in kind, at_any_level=path.startswith(_CLUSTER)
            )
            self._methods[path] = inner._replace(**{kind: checked})
        return self._methods[path]

    def _checked(self, behaviour: Any, *, lasts: bool, at_any_level: bool) -> Any:
        async def answer(request: Any, context: Context) -> Any:
            await self._admit(context, lasts=lasts, at_any_level=at_any_level)
            served = behaviour(request, context)
            del request  # `status.abort` explains why the request is freed.
            return await served

        async def stream(request: Any, context: Context) -> AsyncIterator[Any]:
            await self._admit(context, lasts=lasts, at_any_level=at_any_level)
            served = behaviour(request, context)
            del request  # `status.abort` explains why the request is freed.
            async with aclosing(served) as answers:
                async for each in answers:
                    yield each
                    del each

        return stream if isasyncgenfunction(behaviour) else answer

    async def _admit(self, context: Context, *, lasts: bool, at_any_level: bool) -> None:
        try:
            if not (at_any_level or self._bridge.progress.fence or self._level.is_served):
                await self._level.require_served()
            progress = self._bridge.progress
            if progress.fence:
                raise UnavailableError(progress.fence)
            for key, value in context.invocation_metadata() or ():
                if key == HISTORY_METADATA:
                    check_history(str(value), progress.history)
        except HoldfastError as error:
            await abort(context, error)
        # Track the call, so that a new history can end it. A leader's short calls are exempt, because they
        # end before the leader could become a standby.
        if lasts or progress.role is not Role.LEADER:
            task = asyncio.current_task()
            assert task is not None
            self._open[task] = context, progress.history
            task.add_done_callback(self._open.pop)
