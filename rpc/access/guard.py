"""Wraps all handlers of a server, to identify each caller and check its permissions."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import aclosing
from inspect import isasyncgenfunction, iscoroutinefunction
from typing import TYPE_CHECKING, Any

import grpc

from holdfast.errors import PermissionDeniedError, UnauthenticatedError
from holdfast.rpc.access.identify import Identifier
from holdfast.rpc.access.open_calls import OpenCalls
from holdfast.rpc.access.policy import Policy
from holdfast.rpc.access.rules import Free, Rule
from holdfast.rpc.node.caller import CALLER
from holdfast.rpc.node.handlers import Context, parse
from holdfast.rpc.node.status import abort

if TYPE_CHECKING:
    Method = grpc.RpcMethodHandler[Any, Any]
    Handler = grpc.GenericRpcHandler[Any, Any]
else:  # These classes are generic only in the type stubs.
    Method, Handler = grpc.RpcMethodHandler, grpc.GenericRpcHandler


#: These methods send a single response, but may wait for a long time first.
_LASTING = frozenset(("/holdfast.v1.EventBus/Receive",))


class Guard(Handler):
    """Serves all handlers of a server, after it has identified the caller and checked the call's rule.

    ``CALLER`` is set while a call is served, in the tasks that it starts as well.

    Args:
        identifier: tells who calls.
        policy: decides what they may do.
        calls: watches the long-lived calls.
        rules: the rule of each method, by path. A method without a rule is refused.
    """

    def __init__(
        self, identifier: Identifier, policy: Policy, calls: OpenCalls, rules: Mapping[str, Rule | Free]
    ) -> None:
        self._rules = rules
        self._identifier = identifier
        self._policy = policy
        self._calls = calls
        self._handlers: list[Handler] = []
        #: The keys are paths, such as /holdfast.v1.EventBus/Publish.
        self._methods: dict[str, Method] = {}

    def add_generic_rpc_handlers(self, handlers: Iterable[Handler]) -> None:
        """Take handlers under guard; named as the server's, for generated code adds its services by it."""
        self._handlers.extend(handlers)

    def add_registered_method_handlers(self, service: str, methods: object) -> None:
        """Ignore this call, by which generated code registers the same handlers a second time."""

    def service(self, details: grpc.HandlerCallDetails) -> Method | None:
        """Find the method of a call; None: there is none."""
        method = self._methods.get(details.method)
        if method is None:
            found = (handler.service(details) for handler in self._handlers)
            inner = next((each for each in found if each is not None), None)
            method = None if inner is None else self._guarded(details.method, inner)
            if method is not None:
                self._methods[details.method] = method
        return method

    def _guarded(self, path: str, inner: Any) -> Method | None:
        """Return the same method, wrapped in the check."""
        for kind in ("unary_unary", "unary_stream", "stream_unary", "stream_stream"):
            behaviour = getattr(inner, kind)
            if behaviour is None:
                continue
            if isasyncgenfunction(behaviour):
                guarded = self._stream(path, behaviour)
            elif not iscoroutinefunction(behaviour):
                return None  # This is the generated placeholder of a method that is not implemented.
            elif kind == "unary_unary" and path not in _LASTING:
                guarded = self._answer(path, behaviour)
            else:
                guarded = self._answer_later(path, behaviour)
            method: Method = inner._replace(**{kind: guarded})
            return method
        raise AssertionError("a method without a behaviour")

    def _answer(self, path: str, behaviour: Any) -> Any:
        check = self._check(path)

        async def handle(request: Any, context: Context) -> Any:
            await self._identify(context)
            if check is not None:
                await check(request, context)
            answer = behaviour(request, context)
            del request  # `status.abort` explains why the request is freed.
            return await answer

        return handle

    def _answer_later(self, path: str, behaviour: Any) -> Any:
        check = self._check(path)

        async def handle(request: Any, context: Context) -> Any:
            await self._identify(context)
            with self._calls.watch(context):
                if check is not None:
                    await check(request, context)
                answer = behaviour(request, context)
                del request  # `status.abort` explains why the request is freed.
                return await answer

        return handle

    def _stream(self, path: str, behaviour: Any) -> Any:
        check = self._check(path)

        async def handle(request: Any, context: Context) -> AsyncIterator[Any]:
            await self._identify(context)
            with self._calls.watch(context):
                if check is not None:
                    await check(request, context)
                served = behaviour(request, context)
                del request  # `status.abort` explains why the request is freed.
                async with aclosing(served) as answers:
                    async for answer in answers:
                        yield answer

        return handle

    async def _identify(self, context: Context) -> None:
        try:
            CALLER.set(await self._identifier.identify(context))
        except UnauthenticatedError as error:
            if self._policy.refusals is not None:
                self._policy.refusals.hear(error, context.peer())
            await abort(context, error)
        except Exception as error:  # noqa: BLE001  (reported to the caller as a status)
            await abort(context, error)

    def _check(self, path: str) -> Callable[[Any, Context], Awaitable[None]] | None:
        """Return the check that precedes a call, or None if the guard has nothing to check."""
        rule = self._rules.get(path)
        if not self._policy.required or rule in (Free.EVERYBODY, Free.SERVICE):
            return None

        async def check(request: Any, context: Context) -> None:
            try:
                if isinstance(rule, Rule):
                    await self._policy.demand(rule.needs(parse(rule.request, request)))
                elif rule is None:
                    raise PermissionDeniedError(f"{path} has no access rule: this is a bug in the broker")
                elif not self._policy.knows_caller:
                    raise UnauthenticatedError(f"{path} is for callers with a certificate or a token")
            except Exception as error:  # noqa: BLE001  (reported to the caller as a status)
                await abort(context, error)

        return check
