"""Reserves loopback ports, so that no other test or drill takes a port while its broker is down.

A reservation is a lock on one byte of a file that all processes of the user share. It ends with its process.
"""

from __future__ import annotations

import fcntl
import os
import random
import socket
import threading
from collections import deque
from functools import cache

from holdfast.errors import InternalError

#: Linux gives outgoing connections the ports from 32768 on, and those connections ignore reservations.
_PORTS = range(15_000, 32_000)
#: A process keeps only its latest reservations, so that a long run does not use up the range.
_MAX_RESERVED = 400

_reserved: deque[int] = deque()
_reserving = threading.Lock()


def free_ports(count: int, *, run: int = 1, among: range = _PORTS) -> list[int]:
    """Reserve ports that nobody listens on or has reserved.

    Args:
        run: each port is the first of so many reserved ones in a row. A broker with certificates has four.

    Raises:
        InternalError: too few ports are free.
    """
    found: list[int] = []
    for port in random.SystemRandom().sample(among, len(among)):
        if _reserve(range(port, port + run)):
            found.append(port)
            if len(found) == count:
                return found
    raise InternalError(f"no {count} free ports between {among.start} and {among.stop}")


def is_free(port: int) -> bool:
    """Tell whether nobody listens on this port of the loopback address now."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def _reserve(ports: range) -> bool:
    with _reserving:
        # The locks of one process do not conflict with each other.
        if any(port in _reserved or not is_free(port) for port in ports):
            return False
        try:
            fcntl.lockf(_lock_file(), fcntl.LOCK_EX | fcntl.LOCK_NB, len(ports), ports.start)
        except BlockingIOError, PermissionError:
            return False
        _reserved.extend(ports)
        while len(_reserved) > _MAX_RESERVED:
            fcntl.lockf(_lock_file(), fcntl.LOCK_UN, 1, _reserved.popleft())
        return True


@cache
def _lock_file() -> int:
    # Processes with different values of TMPDIR still share the ports.
    path = f"/tmp/holdfast-ports-{os.getuid()}.lock"
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
