"""Who is in the cluster and where: what this node tells clients and peers."""

from __future__ import annotations

from collections.abc import Callable

from holdfast.cluster.configuration import Configuration, Member
from holdfast.rpc.settings import Settings


class Topology:
    """Members and their addresses: those of the settings, then those of the log.

    This node's own are set once its ports are known.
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
        #: This broker founds no cluster. With ``join_only``, that also depends on its data directory.
        self.joins = settings.join and not settings.members
        self._newest: Callable[[], Configuration] | None = None

    def follow(self, newest: Callable[[], Configuration]) -> None:
        """Take members and addresses from the engine's newest configuration from now on."""
        self._newest = newest

    @property
    def configuration(self) -> Configuration:
        """The newest one that this node knows."""
        return self.founding if self._newest is None else self._newest()

    @property
    def founding(self) -> Configuration:
        """The members that the settings name; none for a broker that waits to be added."""
        if self.joins:
            return Configuration(())
        others = (Member(node, m.client, m.peer) for node, m in self._settings.members.items())
        return Configuration((*(other for other in others if other.node_id != self.node_id), self.own))

    @property
    def own(self) -> Member:
        """This node as the other brokers reach it; without an address that it does not know.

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
        """All members, sorted; none for a broker that waits to be added."""
        return tuple(member.node_id for member in self.configuration.members)

    def client_address(self, node_id: str | None) -> str | None:
        """host:port for clients of that node; None for one that is not known."""
        if node_id is None:
            return None
        if node_id != self.node_id:
            member = self.configuration.member(node_id)
            if member is not None and member.client:
                return member.client
        return self._client.get(node_id)

    def peer_address(self, node_id: str) -> str | None:
        """host:port for other brokers."""
        if node_id != self.node_id:
            member = self.configuration.member(node_id)
            if member is not None and member.peer:
                return member.peer
        return self._peer.get(node_id)

    def set_own_client_address(self, address: str) -> None:
        """The port is known once it is bound."""
        self._client[self.node_id] = address


def _known(address: str) -> str:
    """An address whose port is picked at each start is none for others."""
    return "" if address.endswith(":0") else address
