"""Keeps a burst of gRPC events from making the broker deaf.

grpcio's polling thread writes a byte to a socket for each event. The event loop then handles all events, but
reads only one byte (``PollerCompletionQueue._handle_events`` in grpcio 1.85). After about 280 events in one
iteration the socket is full, and the thread blocks. It then reads no connection and answers no ping, until
the loop has run some 200 more iterations. On a busy leader, that lets the clients' connections time out.

This module replaces a private global of grpcio. A grpcio that makes the socket in another way is unaffected.
"""

from __future__ import annotations

import socket
from types import SimpleNamespace

from grpc._cython import cygrpc  # type: ignore[attr-defined]

_ALL_BYTES = 4_096


class DrainingSocket(socket.socket):
    """Reads all waiting bytes. No wake-up is lost, because an event is queued before its byte is sent."""

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        return super().recv(max(size, _ALL_BYTES), flags)


def drain_at_each_read() -> None:
    """Give grpcio a ``DrainingSocket``. Call this before the process makes its first server or channel."""

    def socketpair() -> tuple[socket.socket, socket.socket]:
        reader, writer = socket.socketpair()
        return DrainingSocket(fileno=reader.detach()), writer

    cygrpc.socket = SimpleNamespace(**{**vars(socket), "socketpair": socketpair})
