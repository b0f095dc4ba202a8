"""Holds what all handlers of a worker share: the client, the lifespan's state and ``around``."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any

from holdfast.client.handlers.definition.context import NO_STATE
from holdfast.client.handlers.definition.signature import CLIENT
from holdfast.client.handlers.definition.subscriber import AnyHandler, Around, check_manager
from holdfast.errors import InvalidArgumentError


@dataclass(slots=True)
class Scope:
    """Supplies the handlers of one client.

    Attributes:
        client: the ``Client``, for asynchronous handlers.
        sync_client: the ``SyncClient``, for plain handlers. It is None in a worker of ``connect``.
        state: what the lifespan has yielded, while the lifespan is open.
    """

    client: object = None
    sync_client: object = None
    around: Around | None = None
    state: Any = NO_STATE

    def check(self, handler: AnyHandler) -> None:
        """Raise ``InvalidArgumentError`` if this worker cannot call a handler."""
        for each in filter(None, (handler, handler.for_replays)):
            plain = "" if each.signature.is_async else f"handler {each.name}"
            check_manager("around", self.around, plain=plain)
            if plain and each.signature.takes(CLIENT) and self.sync_client is None:
                raise InvalidArgumentError(
                    f"{plain} takes a SyncClient: include it in a client of connect_sync, or declare it with "
                    "async def and take a Client",
                    metadata={"field": "handler"},
                )

    @contextmanager
    def holding(self, state: object) -> Iterator[None]:
        """Give the handlers this state until the block ends."""
        self.state = state
        try:
            yield
        finally:
            self.state = NO_STATE

    @asynccontextmanager
    async def open(self, lifespan: Callable[[Any], Any] | None) -> AsyncIterator[None]:
        """Run the block inside the lifespan of an asynchronous client, if there is one."""
        check_manager("lifespan", lifespan)
        async with AsyncExitStack() as stack:
            if lifespan is not None:
                stack.enter_context(self.holding(await enter(stack, lifespan(self.client))))
            yield


async def enter(stack: AsyncExitStack, manager: Any) -> Any:
    """Enter a synchronous or an asynchronous context manager, and return its value."""
    if isinstance(manager, AbstractAsyncContextManager):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)
