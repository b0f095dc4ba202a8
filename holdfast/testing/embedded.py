"""Runs a real broker inside the test's process.

::

    async def test_orders():
        async with holdfast.testing.embedded() as bus:
            await bus.create_topic("orders", partitions=3)
            ...

The broker runs alone on a free port, and keeps its data in a temporary directory.
"""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from holdfast.client.blocking.client import SyncClient, connect_sync
from holdfast.client.blocking.loop_thread import LoopThread
from holdfast.client.client import Client, connect
from holdfast.common.portability import require_broker_system
from holdfast.errors import FailedPreconditionError, InvalidArgumentError
from holdfast.rpc.settings import load
from holdfast.testing.clock import keep_loop_running, require_running_clock
from holdfast.testing.scratch import apply_file
from holdfast.testing.stand_in import no_credentials

#: These options make the client ignore the user's contexts and environment, which name other brokers.
_ALONE: dict[str, Any] = {"context": ""}


@asynccontextmanager
async def embedded_broker(
    data_dir: Path | None = None, settings: Mapping[str, Any] | None = None
) -> AsyncIterator[str]:
    """Run a single broker in this process, and yield its ``host:port``.

    Args:
        data_dir: the data directory. The default is a temporary directory that is removed at the end.
        settings: settings to override, such as ``{"limits.max_headers": 5}``.

    Raises:
        DataDirectoryError: the directory is in use, or holds something else.
        ConfigurationError: a setting is invalid.
        FailedPreconditionError: the clock is frozen.
    """
    require_broker_system("an embedded broker")
    from holdfast.rpc.process.broker import Broker  # noqa: PLC0415  (Windows cannot import it, and has TestBus)

    require_running_clock()
    keep_loop_running()
    async with AsyncExitStack() as stack:
        if data_dir is None:
            data_dir = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-")))
        overrides = {"data_dir": str(data_dir), "listen": "127.0.0.1:0", **(settings or {})}
        broker = await stack.enter_async_context(Broker(load(env={}, overrides=overrides)))
        await broker.wait_ready()
        await broker.wait_level()
        yield broker.client_address


@asynccontextmanager
async def embedded(
    data_dir: Path | None = None,
    settings: Mapping[str, Any] | None = None,
    *,
    client: Client | None = None,
    setup: str | Path | None = None,
    **options: Any,
) -> AsyncIterator[Client]:
    """Run a single broker in this process, and yield a client that is connected to it.

    Args:
        data_dir: see ``embedded_broker``.
        settings: see ``embedded_broker``.
        client: the program's own closed client, as in ``embedded_sync``.
        setup: a file for ``holdfast apply``, which is applied before the block begins.
        options: those of ``holdfast.connect``.
    """
    _check_client(client, Client, data_dir, options)
    async with embedded_broker(data_dir, settings) as address, AsyncExitStack() as stack:
        if client is not None:
            stack.enter_context(_redirected(client, address))
        bus = await stack.enter_async_context(client or connect(address, **(_ALONE | options)))
        if setup is not None:
            await apply_file(bus, Path(setup))
        yield bus


@contextmanager
def embedded_broker_sync(
    data_dir: Path | None = None, settings: Mapping[str, Any] | None = None
) -> Iterator[str]:
    """Run a single broker on a thread of its own, and yield its ``host:port``. See ``embedded_broker``."""
    thread, stack = LoopThread(), AsyncExitStack()
    try:
        yield thread.run(stack.enter_async_context(embedded_broker(data_dir, settings)))
    finally:
        try:
            thread.run(stack.aclose())
        finally:
            thread.stop()


@contextmanager
def embedded_sync(
    data_dir: Path | None = None,
    settings: Mapping[str, Any] | None = None,
    *,
    client: SyncClient | None = None,
    setup: str | Path | None = None,
    **options: Any,
) -> Iterator[SyncClient]:
    """Run a single broker on a thread of its own, and yield a synchronous client. See ``embedded``.

    Args:
        client: the program's own client from ``connect_sync(lazy=True)``. Until the block ends, it uses this
            broker instead of its own. The default is a new client with ``options``.

    Raises:
        FailedPreconditionError: that client has already connected.
    """
    _check_client(client, SyncClient, data_dir, options)
    with embedded_broker_sync(data_dir, settings) as address, ExitStack() as stack:
        if client is not None:
            stack.enter_context(_redirected(client._client, address))
        bus = stack.enter_context(client or connect_sync(address, **(_ALONE | options)))
        if setup is not None:
            bus._run(apply_file(bus._client, Path(setup)))
        yield bus


def _check_client(client: object, kind: type, data_dir: object, options: Mapping[str, Any]) -> None:
    if isinstance(data_dir, Client | SyncClient) or (client and (options or not isinstance(client, kind))):
        raise InvalidArgumentError(
            "pass a client of connect to embedded, or one of connect_sync to embedded_sync, as client=, and "
            "give it no further options",
            metadata={"field": "client"},
        )


@contextmanager
def _redirected(inner: Client, address: str) -> Iterator[None]:
    """Give a closed client another address until the block ends."""
    if inner._session is not None:
        raise FailedPreconditionError("the client is open: close it, or use connect_sync(lazy=True)")
    before = inner._endpoints, inner._effects
    inner._endpoints, inner._effects = [address], replace(inner._effects, credentials=no_credentials)
    try:
        yield
    finally:
        inner._endpoints, inner._effects = before
