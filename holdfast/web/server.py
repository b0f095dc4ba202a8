"""Runs a console on a socket until a signal stops it."""

from __future__ import annotations

import errno
import socket
import ssl
from collections.abc import Callable
from pathlib import Path

import uvicorn
from fastapi import FastAPI

from holdfast.errors import ConfigurationError, PortInUseError
from holdfast.web.certificate import RenewedCertificate

#: uvicorn allows this many connections on top of ``max_streams``. Beyond that, it answers 503 and logs it.
_MAX_CONNECTIONS = 2048
_SHUTDOWN_SECONDS = 10
#: Load balancers reuse a connection that was idle for up to 60 s. Closing it sooner would cause 502 errors.
_IDLE_SECONDS = 75
#: uvicorn calls ``on_tick`` this many times per second.
_TICKS_PER_SECOND = 10


def listen(host: str, port: int) -> socket.socket:
    """Return a socket that listens at an address; port 0 takes a free one.

    Raises:
        PortInUseError: another process has the port.
        ConfigurationError: the address cannot be used.
    """
    try:
        return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise PortInUseError(
                f"cannot listen on {host}:{port}, because the port is in use; choose another with --listen"
            ) from None
        raise ConfigurationError(f"cannot listen on {host}:{port}: {error.strerror}") from None


class Server(uvicorn.Server):
    """Serves a console, and ends its open streams when it stops.

    Args:
        on_ready: is called once requests are answered.
        cert: with `key`, the files for HTTPS. They are read again every second.

    Raises:
        ConfigurationError: the certificate or the key cannot be used.
    """

    def __init__(
        self, app: FastAPI, on_ready: Callable[[], None], cert: Path | None = None, key: Path | None = None
    ) -> None:
        config = uvicorn.Config(
            app,
            # Unlike httptools, h11 limits the size of a request's headers.
            http="h11",
            ws="none",
            log_config=None,
            access_log=False,
            server_header=False,
            limit_concurrency=app.state.settings.max_streams + _MAX_CONNECTIONS,
            timeout_graceful_shutdown=_SHUTDOWN_SECONDS,
            timeout_keep_alive=_IDLE_SECONDS,
            ssl_certfile=cert,
            ssl_keyfile=key,
        )
        try:
            config.load()
        except (ssl.SSLError, FileNotFoundError, PermissionError) as error:
            raise ConfigurationError(f"cannot serve HTTPS with {cert} and {key}: {error}") from None
        super().__init__(config)
        self._app = app
        self._on_ready = on_ready
        self._certificate = RenewedCertificate(config.ssl, cert, key) if config.ssl and cert and key else None

    async def on_tick(self, counter: int) -> bool:
        if self._certificate is not None and counter % _TICKS_PER_SECOND == 0:
            self._certificate.refresh()
        return await super().on_tick(counter)

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup(sockets)
        if self.started:
            self._on_ready()

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        # End the event streams first, because uvicorn waits for all responses to end.
        self._app.state.stopping.set()
        await super().shutdown(sockets)
