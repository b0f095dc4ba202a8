"""Finds the host from which a call came, for the audit trail. Calls that change nothing never look."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import replace
from functools import lru_cache
from ipaddress import ip_address
from typing import Any
from urllib.parse import unquote

from holdfast.rpc.node.caller import CALLER, Caller
from holdfast.rpc.node.handlers import Context
from holdfast.rpc.settings import Tls

#: This header of a forwarded call names the original caller's host.
ADDRESS = "holdfast-caller-address"


def note_address(context: Context, tls: Tls) -> None:
    """Add its host to the current caller, unless a broker with a certificate has already named the host.

    Brokers without certificates cannot tell each other from clients, so they believe any forwarder.
    """
    caller = CALLER.get()
    if not caller.address:
        metadata = () if tls.cert else context.invocation_metadata() or ()
        forwarded = next((str(value) for key, value in metadata if key == ADDRESS), "")
        CALLER.set(located(caller, forwarded or (context.peer() or "").partition(":")[2].rpartition(":")[0]))


def noting_address(handler: Any, tls: Tls) -> Any:
    """Wrap the gRPC handler of a call with one request, so that it notes the caller's host first."""

    async def answer(request: bytes, context: Context) -> Any:
        note_address(context, tls)
        answered = handler.unary_unary(request, context)
        del request  # `status.abort` explains why the request is freed.
        return await answered

    async def stream(request: bytes, context: Context) -> AsyncIterator[Any]:
        note_address(context, tls)
        served = handler.unary_stream(request, context)
        del request  # `status.abort` explains why the request is freed.
        async with aclosing(served) as answers:
            async for each in answers:
                yield each

    return handler._replace(**{"unary_unary": answer} if handler.unary_unary else {"unary_stream": stream})


@lru_cache(maxsize=1_000)
def located(caller: Caller, host: str) -> Caller:
    """Return a caller with its host, if that is an IP address. gRPC percent-encodes the brackets of IPv6."""
    try:
        return replace(caller, address=str(ip_address(unquote(host).strip("[]").partition("%")[0])))
    except ValueError:
        return caller
