"""Serves the HTTP page that Prometheus reads."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from holdfast.common.http_server import text_server
from holdfast.common.members import Address
from holdfast.errors import HoldfastError, PortInUseError

#: The page is cached for this long, so that requests that have piled up from timed-out scrapers share one
#: rendering.
_KEPT_S = 1.0


class Page:
    """Serves a text on a port of its own until ``close``.

    Args:
        where: host:port.
        write: makes the text; called by one thread at a time.
        clock: tells how old a text is.

    Raises:
        PortInUseError: the port is taken.
    """

    def __init__(
        self, where: str, write: Callable[[], str], clock: Callable[[], float] = time.monotonic
    ) -> None:
        address = Address.parse(where, "telemetry.prometheus")
        self._write = write
        self._clock = clock
        self._lock = threading.Lock()
        self._text = b""
        self._made_at = float("-inf")
        try:
            self._server = text_server(address, self._answer, "text/plain; version=0.0.4; charset=utf-8")
        except OSError as error:
            raise PortInUseError(
                f"cannot serve Prometheus text on {address}: {error.strerror or error}; "
                "choose another port with telemetry.prometheus"
            ) from error
        self._thread = threading.Thread(
            target=self._server.serve_forever, name="holdfast-prometheus", daemon=True
        )
        self._thread.start()

    @property
    def port(self) -> int:
        """Return the port on which the page is served."""
        return int(self._server.server_address[1])

    def close(self) -> None:
        """Serve no more."""
        self._server.shutdown()
        self._server.server_close()
        self._thread.join(5.0)

    def _read(self) -> bytes:
        with self._lock:
            if self._clock() - self._made_at > _KEPT_S:
                self._text = self._write().encode()
                self._made_at = self._clock()
            return self._text

    def _answer(self, path: str) -> tuple[int, bytes]:
        try:
            return 200, self._read()
        except HoldfastError as error:  # The broker is stopping, or its disk does not answer.
            return 503, str(error).encode()
