"""Connects to a peer port without speaking the protocol of brokers."""

from __future__ import annotations

import socket
import ssl


def client_hello() -> bytes:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    out = ssl.MemoryBIO()
    try:
        context.wrap_bio(ssl.MemoryBIO(), out).do_handshake()
    except ssl.SSLWantReadError:
        return out.read()
    raise AssertionError


def stranger(address: tuple[str, int] | None, data: bytes) -> socket.socket:
    assert address is not None
    sock = socket.create_connection(address)
    sock.sendall(data)
    return sock
