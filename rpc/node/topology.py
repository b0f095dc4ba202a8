"""Tracks the cluster's members and addresses, which this node reports to clients and peers."""

from __future__ import annotations

from collections.abc import Callable

from holdfast.cluster.configuration import Configuration, Member
from holdfast.rpc.settings import Settings


class Topology:
    """Gives the members and their addresses, first from the settings and later from the log.

    This node's own addresses are set once its ports are bound.
    """

    def __init__(self, settings: Settings) -> None:
        self.cluster_id = settings.cluster_id
        self.node_id = settings.node_id
        self._client = {node: member.client for node, member in settings.members.items()}
        self._peer = {node: member.peer for node, member in settings.members.items()}
        self._client.setdefault(self.node_id, settings.advertise or settings.listen)
        self._peer.setdefault(self.node_id, settings.peer_advertise or settings.peer_listen)
        if settings.advertise:
            self._client[self.node_id] = settings.advertise
        if settings.peer_advertise:
            self._peer[self.node_id] = settings.peer_advertise
        self._settings = settings
        #: If true, this broker waits to be added to a cluster. ``founding.must_wait`` can also turn this on.
        self.joins = settings.join and not settings.members
        self._newest: Callable[[], Configuration] | None = None

    def follow(self, newest: Callable[[], Configuration]) -> None:
        """Take members and addresses from the engine's newest configuration from now on."""
        self._newest = newest

    @property
    def configuration(self) -> Configuration:
        """Return the newest configuration that this node knows."""
        return self.founding if self._newest is None else self._newest()

    @property
    def founding(self) -> Configuration:
        """Return the members that the settings name; none for a broker that waits to be added."""
        if self.joins:
            return Configuration(())
        others = (Member(node, m.client, m.peer) for node, m in self._settings.members.items())
        return Configuration((*(other for other in others if other.node_id != self.node_id), self.own))

    @property
    def own(self) -> Member:
        """Return this node as other brokers reach it. An unknown address is left empty.

        ``advertise`` may be meant for clients outside and mean nothing to brokers, so `members` go first.
        """
        settings = self._settings
        named = settings.members.get(self.node_id)
        if named is not None:
            return Member(self.node_id, _known(named.client), _known(named.peer))
        client = settings.advertise or self._client[self.node_id]
        peer = settings.peer_advertise or self._peer[self.node_id]
        if not settings.advertise and settings.client_listen_address.is_every_interface:
            client = ""
        if not settings.peer_advertise and settings.peer_listen_address.is_every_interface:
            peer = ""
        return Member(self.node_id, _known(client), _known(peer))

    @property
    def node_ids(self) -> tuple[str, ...]:
        """Return the sorted ids of all members; none for a broker that waits to be added."""
        return tuple(member.node_id for member in self.configuration.members)

    def client_address(self, node_id: str | None) -> str | None:
        """Return a node's host:port for clients, or None if the node is unknown."""
        if node_id is None:
            return None
        if node_id != self.node_id:
            member = self.configuration.member(node_id)
            if member is not None and member.client:
                return member.client
        return self._client.get(node_id)

    def peer_address(self, node_id: str) -> str | None:
        """Return a node's host:port for other brokers, or None if the node is unknown."""
        if node_id != self.node_id:
            member = self.configuration.member(node_id)
            if member is not None and member.peer:
                return member.peer
        return self._peer.get(node_id)

    def set_own_client_address(self, address: str) -> None:
        """Set this node's client address, once its port is bound."""
        self._client[self.node_id] = address


def _known(address: str) -> str:
    """Return an address, or an empty string if its port is chosen anew at each start."""
    return "" if address.endswith(":0") else address
