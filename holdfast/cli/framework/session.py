"""Running a command's coroutine with a connection to the brokers."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, suppress
from typing import Any, TypeVar

import holdfast
from holdfast.cli.framework.options import find_target
from holdfast.common.target import CERTIFICATE_PORT
from holdfast.errors import ConfigurationError, TlsError, UnavailableError

T = TypeVar("T")

#: For a broker that takes connections to answer on them.
_ANSWER_SECONDS = 5.0
#: A person waits at the terminal: where every address refuses connections, nobody is there.
_REFUSED_SECONDS = 0.4
#: A lost packet is sent again after a second.
_SILENT_SECONDS = 2.5
_AGAIN_SECONDS = 0.1
#: After so long the next address of a name is tried beside one that does not answer.
_NEXT_ADDRESS_SECONDS = 0.25
#: Seconds that a script gives brokers to start.
_WAIT = "HOLDFAST_CLI_WAIT"
_START_A_BROKER = (
    "start one (`holdfast serve`, or three: `holdfast up`) or name one "
    "(--endpoint HOST:PORT, or --context NAME)"
)


def with_client(endpoints: str, work: Callable[[holdfast.Client], Awaitable[T]]) -> T:
    """Connect, do the work, close; Ctrl-C cancels the work, and is a KeyboardInterrupt."""
    addresses, target = find_target(endpoints)

    async def run() -> T:
        async with AsyncExitStack() as stack:
            try:
                await _find_listener(addresses)
                opened = await stack.enter_async_context(_client(addresses, target.security))
            except TlsError as error:  # somebody is there
                if any(target.security.values()):
                    raise
                raise TlsError(
                    f"{error}. Commands take certificates from a context: `holdfast context add NAME --use "
                    "--endpoint HOST:PORT --certificate FOLDER`"
                ) from error
            except UnavailableError as error:
                if not any(target.security.values()) and (secured := await _find_secured(addresses)):
                    raise TlsError(
                        f"the broker requires TLS, and accepts certificates at {secured}: `holdfast "
                        f"context add NAME --use --endpoint {secured} --certificate FOLDER`"
                    ) from error
                raise UnavailableError(
                    f"no broker answers at {', '.join(addresses)}; {_START_A_BROKER}"
                ) from error
            return await work(opened)

    return asyncio.run(run())


def with_unopened_client(endpoints: str, work: Callable[[holdfast.Client], Coroutine[Any, Any, T]]) -> T:
    """Run calls that ask each broker, and that say by themselves why a broker does not answer."""
    addresses, target = find_target(endpoints)
    try:
        return asyncio.run(work(_client(addresses, target.security)))
    except UnavailableError as error:
        if "addresses" not in error.metadata:
            raise
        raise UnavailableError(f"{error.message}; {_START_A_BROKER}") from error


def _client(addresses: list[str], security: dict[str, Any]) -> holdfast.Client:
    zone = os.environ.get("HOLDFAST_ZONE")
    return holdfast.connect(addresses, context="", connect_timeout=_ANSWER_SECONDS, zone=zone, **security)


async def _find_listener(addresses: list[str]) -> None:
    """Wait until one of the addresses takes connections.

    Raises:
        UnavailableError: none does, and soon: gRPC would go on trying.
    """
    loop = asyncio.get_running_loop()
    began = loop.time()
    wait = _seconds_to_wait()
    while True:
        tries = [asyncio.ensure_future(takes_connections(address)) for address in addresses]
        try:
            for answer in asyncio.as_completed(tries, timeout=max(_SILENT_SECONDS, wait)):
                if await answer:
                    return
        except TimeoutError:
            raise UnavailableError("no answer") from None
        finally:
            for each in tries:
                each.cancel()
            await asyncio.gather(*tries, return_exceptions=True)
        if loop.time() - began + _AGAIN_SECONDS > max(_REFUSED_SECONDS, wait):
            raise UnavailableError("connections are refused")
        await asyncio.sleep(_AGAIN_SECONDS)


async def _find_secured(addresses: list[str]) -> str:
    """Where brokers that refuse plain text take certificates, by custom; empty: nobody listens there."""
    for address in addresses:
        host, _, port = address.rpartition(":")
        other = f"{host}:{int(port) + CERTIFICATE_PORT}"
        with suppress(TimeoutError, OverflowError):  # of a port that cannot be
            async with asyncio.timeout(_REFUSED_SECONDS):
                if await takes_connections(other):
                    return other
    return ""


async def open_connection(address: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a TCP connection to host:port."""
    host, _, port = address.rpartition(":")
    return await asyncio.open_connection(
        host.strip("[]"), int(port), happy_eyeballs_delay=_NEXT_ADDRESS_SECONDS
    )


async def takes_connections(address: str) -> bool:
    """Tell whether anything listens at host:port."""
    try:
        _, writer = await open_connection(address)
    except OSError:  # refused, or a name that is not known
        return False
    writer.close()
    return True


def _seconds_to_wait() -> float:
    text = os.environ.get(_WAIT, "")
    try:
        return float(text or 0)
    except ValueError:
        raise ConfigurationError(f"{_WAIT}={text!r} is not a number of seconds") from None
