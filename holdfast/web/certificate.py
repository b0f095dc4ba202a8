"""Serves a renewed HTTPS certificate without a restart."""

from __future__ import annotations

import logging
import ssl
from pathlib import Path

logger = logging.getLogger("holdfast.web")


class RenewedCertificate:
    """Gives each new connection of a listening context the latest usable certificate in two files."""

    def __init__(self, listening: ssl.SSLContext, cert: Path, key: Path) -> None:
        self._files = cert, key
        self._current = listening
        self._contents = self._read()
        # OpenSSL calls this in every handshake, also if the client names no server.
        listening.sni_callback = self._choose

    def refresh(self) -> None:
        """Load the files if they have changed. If they cannot be used, log that and keep the old pair."""
        contents = self._read()
        if contents == self._contents:
            return
        self._contents = contents
        # A new context is used, because a failed load would damage the context that is in use.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        try:
            # Without the empty password, OpenSSL would prompt at the terminal for an encrypted key.
            context.load_cert_chain(*self._files, password="")
        except OSError as error:
            logger.warning("cannot load %s and %s, so the old certificate stays: %s", *self._files, error)
        else:
            self._current = context

    def _read(self) -> list[bytes] | None:
        try:
            return [file.read_bytes() for file in self._files]
        except OSError:
            return None

    def _choose(self, connection: ssl.SSLObject | ssl.SSLSocket, *_: object) -> None:
        connection.context = self._current
