"""Serves the liveness and the readiness of a worker over HTTP."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from holdfast.common.http_server import text_server
from holdfast.common.members import Address
from holdfast.common.worker_states import WorkerStatus
from holdfast.errors import PortInUseError


def parse_health(text: str) -> Address:
    """Parse ``--health``. Without a host, the address covers IPv6 too if the machine has it."""
    address = Address.parse(text, "--health")
    return address._replace(host="::") if text.startswith(":") and socket.has_dualstack_ipv6() else address


@contextmanager
def serve_probes(address: Address, status: Callable[[], WorkerStatus]) -> Iterator[int]:
    """Serve ``/healthz`` and ``/readyz``, and yield the port."""

    def answer(path: str) -> tuple[int, bytes]:
        now = status()
        passes = {"/healthz": now.state.is_live, "/readyz": now.state.is_ready}.get(path)
        if passes is None:
            return 404, b"ask for /healthz or /readyz\n"
        return (200, b"ok\n") if passes else (503, f"{now}\n".encode())

    try:
        server = text_server(address, answer)
    except OSError as error:
        raise PortInUseError(f"--health: cannot listen on {address}: {error.strerror or error}") from error
    with server:
        threading.Thread(target=server.serve_forever, name="holdfast-probes", daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
