"""Decides which peers this broker dials, at which address, and when."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass, field

from holdfast.cluster.ports import IN_USE
from holdfast.common.backoff import doubled
from holdfast.common.log_limit import LogLimit
from holdfast.rpc.peer.links import Link
from holdfast.rpc.peer.resolver import Address
from holdfast.rpc.peer.sockets import split

_MIN_SECONDS = 0.03
_MAX_SECONDS = 0.5
#: Of two brokers, the one with the greater id waits this long to be dialled before it dials.
_WAIT_SECONDS = 1.0
#: The next dial waits this long after a refused handshake.
_REFUSED_SECONDS = 5.0
#: The next dial waits only this long if the peer still knows an earlier process with this broker's name.
_IN_USE_SECONDS = 1.0


@dataclass(slots=True)
class Peer:
    """Tracks another broker. A peer without a host is a stranger, which is forgotten when its link ends."""

    host: str
    port: int
    #: The established link, which carries the frames.
    link: Link | None = None
    dialled: Link | None = None
    dial_at: float = 0.0
    dial_delay: float = _MIN_SECONDS
    #: The number of TLS handshakes on which the peer has hung up since the last link.
    hang_ups: int = 0
    #: The address at which the peer hung up. The next dial uses it, in plain text.
    plain_at: Address | None = None
    #: The reason for the last failed handshake, which is kept so that it is logged only once.
    refused: str = ""
    #: The peer's other address, if the settings and the log disagree.
    elsewhere: tuple[str, int] | None = None
    #: Limits the log lines about this peer's links.
    log_limit: LogLimit = field(default_factory=LogLimit)

    def turn(self) -> None:
        """Switch to the peer's other address after a failed dial."""
        if self.host and self.elsewhere is not None:
            (self.host, self.port), self.elsewhere = self.elsewhere, (self.host, self.port)

    def linked(self, link: Link) -> None:
        """Adopt an established link, and reset the state of dialling."""
        self.link, self.dialled = link, None
        self.dial_delay = _MIN_SECONDS
        self.refused = ""
        self.hang_ups = 0

    def refuses(self, why: str, reason: str = "") -> bool:
        """Delay the next dial after a failed handshake, and tell whether the reason is new."""
        should_log = self.refused != why
        self.refused = why
        self.dial_delay = _IN_USE_SECONDS if reason == IN_USE else _REFUSED_SECONDS
        return should_log


class Peers:
    """Tracks the other brokers.

    Args:
        node_id: this broker; the one with the smaller id dials first.
        configured: node id to (host, port), as the settings have it.
        rng: spreads the dials.
    """

    def __init__(self, node_id: str, configured: Mapping[str, tuple[str, int]], rng: random.Random) -> None:
        self._node_id = node_id
        self._configured = dict(configured)
        self._rng = rng
        #: If true, ``change`` has set the peers, and this broker also dials peers with smaller ids.
        self._dynamic = False
        self.known = {name: Peer(host, port) for name, (host, port) in configured.items() if name != node_id}

    def change(self, addresses: Mapping[str, str], now: float) -> None:
        """Keep links to these nodes; see ``cluster.ports.Transport.set_peers``."""
        self._dynamic = True
        for node_id, address in addresses.items():
            peer = self.known.get(node_id)
            host, port = split(address) if address else ("", 0)
            if peer is None:
                dial_at = now if self._node_id < node_id else now + _WAIT_SECONDS
                self.known[node_id] = Peer(host, port, dial_at=dial_at)
            elif host and (host, port) not in ((peer.host, peer.port), peer.elsewhere):
                # Keep the configured address too, because the peer may have moved since the log entry.
                peer.elsewhere = self._configured.get(node_id)
                peer.host, peer.port, peer.dial_at, peer.dial_delay = host, port, now, _MIN_SECONDS
        for node_id, peer in list(self.known.items()):
            if node_id not in addresses:
                peer.host = ""
                self.forget(node_id)

    def meet(self, node_id: str) -> Peer:
        """Return the peer that has connected, and add it as a stranger if it is unknown."""
        return self.known.setdefault(node_id, Peer("", 0))

    def forget(self, node_id: str) -> None:
        """Drop a stranger without a link."""
        peer = self.known.get(node_id)
        if peer is not None and not peer.host and peer.link is None and peer.dialled is None:
            del self.known[node_id]

    def without_link(self) -> list[tuple[str, Peer]]:
        """List the peers that this broker must dial, now or at their ``dial_at``."""
        return [
            (node_id, peer)
            for node_id, peer in self.known.items()
            if peer.link is None
            and peer.dialled is None
            and peer.host
            and (self._node_id < node_id or self._dynamic)
        ]

    def put_off(self, node_id: str, now: float) -> None:
        """Schedule a peer's next dial, with exponential backoff."""
        peer = self.known[node_id]
        least = 0.0 if self._node_id < node_id else _WAIT_SECONDS
        peer.dial_at = now + max(least, peer.dial_delay) * (0.75 + 0.5 * self._rng.random())
        peer.dial_delay = doubled(peer.dial_delay, max(_MAX_SECONDS, peer.dial_delay))
