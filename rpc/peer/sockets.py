"""Opens and tunes the sockets for links between brokers."""

from __future__ import annotations

import errno
import socket
import sys
from contextlib import suppress

from holdfast.errors import PortInUseError
from holdfast.rpc.peer.resolver import Address

#: These errors mean that the peer's process is gone, as opposed to a silent network.
GONE = frozenset((errno.ECONNRESET, errno.ECONNREFUSED, errno.EPIPE, errno.ECONNABORTED))
#: Linux repeats a packet after 0.2, 0.6 and 1.4 s, so ordinary losses rarely need this many repeats.
_REPEATS_IN_VAIN = 3


def listen(host: str, port: int) -> socket.socket:
    """Open the port for other brokers.

    Raises:
        PortInUseError: it is taken, or the address is not this machine's.
    """
    listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        listener.bind((host, port))
        listener.listen(64)
    except OSError as error:
        listener.close()
        raise PortInUseError(
            f"cannot listen for peers on {host}:{port}: {error.strerror or error}; "
            "end the process that holds the port or choose another with peer_listen",
            metadata={"port": str(port)},
        ) from error
    listener.setblocking(False)
    return listener


def dial(address: Address) -> socket.socket | None:
    """Begin to connect; None: the address cannot be reached from here.

    Raises:
        OSError: the system has no descriptor or memory for a socket.
    """
    family, sockaddr = address
    sock = socket.socket(family, socket.SOCK_STREAM)
    tune(sock)
    if sock.connect_ex(sockaddr) in (0, errno.EINPROGRESS):
        return sock
    sock.close()
    return None


def tune(sock: socket.socket) -> None:
    """Have low latency, and notice a silent link in seconds rather than hours."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        ("TCP_KEEPIDLE", 1),
        ("TCP_KEEPINTVL", 1),
        ("TCP_KEEPCNT", 3),
        ("TCP_USER_TIMEOUT", 4000),
    ):
        if hasattr(socket, option):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


def was_unanswered(descriptor: int) -> bool:
    """Tell whether a connection that has ended was repeating a packet in vain. Only Linux says so.

    Some releases of Python report a TLS connection that has timed out as closed, and hide the errno.
    """
    if sys.platform == "linux":
        with suppress(OSError), socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as copy:
            # These are the first three bytes of `struct tcp_info`.
            _state, _congestion, retransmits = copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 3)
            return retransmits >= _REPEATS_IN_VAIN
    return False


def split(address: str) -> tuple[str, int]:
    """Give host and port of a peer's address, as members have it."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)
