"""Reaches a broker's client port at the IP address of its link, because DNS may still have a former one."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

import grpc

from holdfast.cluster.configuration import Member
from holdfast.common.members import Address
from holdfast.rpc.forwarding.broker_channels import SecureChannels, insecure_channel
from holdfast.rpc.node.topology import Topology
from holdfast.v1 import cluster_pb2

#: A broker has this many seconds to answer at its link's IP address. After that, its host name is dialled.
_ANSWER_S = 0.5


class LinkedChannels:
    """Makes channels to other brokers.

    A link may end at a proxy or a gateway, so its address is used only if the wanted member answers there.

    Args:
        secure: makes the channels of a broker that has a certificate.
        host_of: gives the IP address at the other end of the link to a node, or None without a link.
    """

    def __init__(
        self, secure: SecureChannels | None, topology: Topology, host_of: Callable[[str], str | None]
    ) -> None:
        self._secure = secure
        self._topology = topology
        self._host_of = host_of
        #: This maps each channel to the address that ``_locate`` returned when the channel was made.
        self._made: WeakKeyDictionary[grpc.aio.Channel, str] = WeakKeyDictionary()

    async def __call__(self, address: str) -> grpc.aio.Channel:
        """Make a channel to the broker that has this client address."""
        member, via = self._locate(address)
        channel = None if member is None else await self._try(member, via)
        channel = channel or await self._open(address)
        self._made[channel] = via
        return channel

    def fits(self, channel: grpc.aio.Channel, address: str) -> bool:
        """Tell whether a channel is as it would be made now, and has not failed while the link works."""
        _, via = self._locate(address)
        has_failed = channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE
        if via and (has_failed or via != self._made.get(channel)):
            return False
        return self._secure is None or self._secure.fits(channel)

    def _locate(self, address: str) -> tuple[Member | None, str]:
        """Return the linked member that has a client address, and that address with the link's host."""
        for member in self._topology.configuration.members:
            if member.client == address and member.peer and (host := self._host_of(member.node_id)):
                name, port = Address.parse(address)
                # Use the link's address only if the broker has one host name for both clients and peers,
                # because two different names may belong to separate networks.
                if name == Address.parse(member.peer).host and name != host:
                    return member, str(Address(host, port))
        return None, ""

    async def _try(self, member: Member, via: str) -> grpc.aio.Channel | None:
        """Return a channel to ``via`` if the member answers there."""
        channel = await self._open(member.client, via)
        ask: Any = channel.unary_unary("/holdfast.v1.Cluster/GetStatus", None, None)
        with suppress(grpc.aio.AioRpcError):
            found = cluster_pb2.ClusterStatus.FromString(await ask(b"", timeout=_ANSWER_S))
            if (found.node_id, found.history) == (member.node_id, self._topology.configuration.history):
                return channel
        await channel.close(None)
        return None

    async def _open(self, address: str, via: str = "") -> grpc.aio.Channel:
        return insecure_channel(via or address) if self._secure is None else await self._secure(address, via)
