"""Serves the liveness and the readiness of a worker over HTTP."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from holdfast.common.http_server import text_server
from holdfast.common.members import Address
from holdfast.errors import PortInUseError

logger = logging.getLogger("holdfast.run")

#: An event loop that does not answer within this time counts as blocked.
_BLOCKED_SECONDS = 5.0


@contextmanager
def serve_probes(
    address: Address | None, is_ready: Callable[[], bool], loop: asyncio.AbstractEventLoop | None = None
) -> Iterator[None]:
    """Serve ``/healthz`` and ``/readyz`` if there is an address. Both fail while ``loop`` is blocked."""
    if address is None:
        yield
        return

    def answer(path: str) -> tuple[int, bytes]:
        if path not in ("/healthz", "/readyz"):
            return 404, b"ask for /healthz or /readyz\n"
        if loop is not None and not loop.is_closed():
            turned = threading.Event()
            loop.call_soon_threadsafe(turned.set)
            if not turned.wait(_BLOCKED_SECONDS):
                return 503, b"the event loop is blocked\n"
        if path == "/readyz" and not is_ready():
            return 503, b"not all handlers are in their groups\n"
        return 200, b"ok\n"

    try:
        server = text_server(address, answer)
    except OSError as error:
        raise PortInUseError(f"--health: cannot listen on {address}: {error.strerror or error}") from error
    with server:
        logger.info("serving /healthz and /readyz on port %d", server.server_address[1])
        threading.Thread(target=server.serve_forever, name="holdfast-probes", daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
