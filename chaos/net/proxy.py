"""A proxy before every link between brokers and before every broker's client port: no root needed.

Either of two brokers may dial, so each pair needs two relays; the dialler's own
``members`` setting names one as the other's peer address. Brokers also try the
address that each has for itself, so that one refuses all connections.
Clients find a relay at the address each broker advertises. All relays run on
one thread with an event loop of its own, so that a busy drill does not slow them.
"""

from __future__ import annotations

import asyncio
import random
import socket
import threading
from collections.abc import Callable, Mapping, Sequence
from itertools import permutations

from holdfast.chaos.net.port import CLIENTS, Launch, members
from holdfast.chaos.net.relay import Direction, Relay
from holdfast.chaos.net.shell import NetError
from holdfast.chaos.ports import free_ports
from holdfast.rpc.node.caller import Port

_HOST = "127.0.0.1"


class ProxyNet:
    """Relays between ``nodes`` and to each from the clients. Implements ``PlacedNet``.

    Args:
        seed: of the jitter.
    """

    kind = "proxy"
    can_delay = True

    def __init__(self, nodes: Sequence[str], *, seed: int = 0) -> None:
        self._nodes = tuple(sorted(nodes))
        self._ways: dict[tuple[str, str], Direction] = {}
        self._relays: list[Relay] = []
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="chaos-proxy", daemon=True)
        self._thread.start()
        between = list(permutations(self._nodes, 2))
        ports = iter(free_ports(2 * len(self._nodes) + len(between), run=4))
        client = {node: (_HOST, next(ports)) for node in self._nodes}
        peer = {node: (_HOST, port + 1) for node, (_, port) in client.items()}
        links = {(CLIENTS, node): client[node] for node in self._nodes}
        links |= {(a, b): peer[b] for a, b in between}
        # Bound at once and kept: nobody else can take these ports.
        listeners = {link: _listeners(next(ports), link) for link in links}
        rng = random.Random(seed)

        def start() -> None:
            for (a, b), target in links.items():
                forward, backward = (self._ways.setdefault(way, Direction()) for way in ((a, b), (b, a)))
                for above, listener in listeners[a, b].items():
                    relay = Relay(listener, (target[0], target[1] + above), forward, backward, rng)
                    self._relays.append(relay)
                    relay.start()

        self._call(start)
        addresses = {link: _text(found[0].getsockname()) for link, found in listeners.items()}
        self._refusing = {node: socket.socket() for node in self._nodes}
        for node, unused in self._refusing.items():
            unused.bind((_HOST, 0))
            addresses[node, node] = _text(unused.getsockname())
        self.places: Mapping[str, Launch] = {
            node: Launch(
                prefix=(),
                endpoint=addresses[CLIENTS, node],
                env={
                    "HOLDFAST_LISTEN": _text(client[node]),
                    "HOLDFAST_PEER_LISTEN": _text(peer[node]),
                    "HOLDFAST_ADVERTISE": addresses[CLIENTS, node],
                    "HOLDFAST_MEMBERS": members(
                        {other: (addresses[CLIENTS, other], addresses[node, other]) for other in self._nodes}
                    ),
                },
            )
            for node in self._nodes
        }

    # -- Net ---------------------------------------------------------------------

    def cut(self, a: str, b: str, *, one_way: bool = False) -> None:
        def apply() -> None:
            self._way(a, b).cut = True
            if not one_way:
                self._way(b, a).cut = True

        self._call(apply)

    def heal(self, a: str, b: str) -> None:
        def apply() -> None:
            self._way(a, b).cut = self._way(b, a).cut = False

        self._call(apply)

    def delay(self, a: str, b: str, ms: float, jitter_ms: float = 0.0) -> None:
        def apply() -> None:
            for way in (self._way(a, b), self._way(b, a)):
                way.delay_s, way.jitter_s = ms / 1e3, jitter_ms / 1e3

        self._call(apply)

    def bandwidth(self, a: str, b: str, bytes_per_s: float | None) -> None:
        def apply() -> None:
            for way in (self._way(a, b), self._way(b, a)):
                way.bytes_per_s = bytes_per_s

        self._call(apply)

    def heal_all(self) -> None:
        def apply() -> None:
            for way in self._ways.values():
                way.cut = False
                way.delay_s = way.jitter_s = 0.0
                way.bytes_per_s = None

        self._call(apply)

    def close(self) -> None:
        if self._loop.is_closed():
            return

        async def end() -> None:
            await asyncio.gather(*(relay.close() for relay in self._relays))

        asyncio.run_coroutine_threadsafe(end(), self._loop).result(10.0)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10.0)
        self._loop.close()
        for unused in self._refusing.values():
            unused.close()

    def _way(self, a: str, b: str) -> Direction:
        way = self._ways.get((a, b))
        if way is None:
            raise NetError(f"no link between {a} and {b}")
        return way

    def _call(self, function: Callable[[], None]) -> None:
        """Run on the relays' thread and wait for it."""

        async def call() -> None:
            function()

        asyncio.run_coroutine_threadsafe(call(), self._loop).result(10.0)


def _listeners(port: int, link: tuple[str, str]) -> dict[int, socket.socket]:
    """Sockets for a link, by how far they are above its port.

    Clients with a certificate have a port of their own; brokers use one for all.
    """
    found = {}
    for above in (0, Port.CERTIFICATE.value) if CLIENTS in link else (0,):
        found[above] = sock = socket.socket()
        sock.bind((_HOST, port + above))
        sock.listen(128)
        sock.setblocking(False)
    return found


def _text(address: tuple[str, int]) -> str:
    return f"{address[0]}:{address[1]}"
