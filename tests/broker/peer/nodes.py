"""Transports on loopback sockets, in plain text or with certificates."""

from __future__ import annotations

import errno
import random
import time
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

from holdfast.cluster.ports import PeerActive, TransportEvent
from holdfast.rpc.peer.tcp import TcpTransport
from holdfast.rpc.peer.tls import BrokerTls
from holdfast.v1 import peer_pb2


class SystemClock:
    def __init__(self) -> None:
        #: Seconds that tests do not wait for.
        self.skipped = 0.0

    def monotonic(self) -> float:
        return time.monotonic() + self.skipped

    def wall_us(self) -> int:
        return time.time_ns() // 1000


#: What gives a node its certificate.
Issue = Callable[[str], BrokerTls]


class Node:
    #: Of all nodes that are given none: see the fixture ``links``.
    issue: Issue | None = None

    def __init__(
        self, name: str, ports: dict[str, int], cluster: str = "c1", host: str = "127.0.0.1", **options: Any
    ) -> None:
        if "tls" not in options and Node.issue is not None:
            options["tls"] = Node.issue(name)
        self.clock = SystemClock()
        self.transport = TcpTransport(
            node_id=name,
            cluster_id=cluster,
            boot_id=random.getrandbits(63),
            listen=("127.0.0.1", ports[name]),
            peers={n: (host, p) for n, p in ports.items()},
            client_address=f"client-of-{name}",
            clock=self.clock,
            **options,
        )
        self.transport.start()
        self.seen: list[TransportEvent] = []


def pump(nodes: list[Node], until: Callable[[], bool], seconds: float = 5.0) -> None:
    deadline = time.monotonic() + seconds
    while not until():
        assert time.monotonic() < deadline, [n.seen for n in nodes]
        for node in nodes:
            events = node.transport.poll(0.005)
            # How long a frame takes is the machine's business.
            node.seen.extend(event for event in events if not isinstance(event, PeerActive))


def message(text: bytes) -> peer_pb2.PeerFrame:
    return peer_pb2.PeerFrame(forward_request=peer_pb2.ForwardRequest(id=7, op=text))


def time_out(transport: TcpTransport, node_id: str) -> None:
    """Have the next read from a peer fail, as it does when the system gives up a connection."""
    stream = (link := transport._peers.known[node_id].link).stream
    link.stream = Mock(wraps=stream, **{"recv.side_effect": OSError(errno.ETIMEDOUT, "Connection timed out")})
