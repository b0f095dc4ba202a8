"""Keeps one channel to the current leader, and tracks the calls that are forwarded over it."""

from __future__ import annotations

import asyncio
from typing import Any

import grpc

from holdfast.cluster.results import Progress
from holdfast.errors import NoLeaderError
from holdfast.rpc.access.identify import FORWARDED
from holdfast.rpc.forwarding.broker_channels import ChannelFactory, insecure_channel, open_channel
from holdfast.rpc.forwarding.linked_channels import LinkedChannels
from holdfast.rpc.node.handlers import Context
from holdfast.rpc.node.topology import Topology

_DETAILS_KEY = "grpc-status-details-bin"


class RemoteStatusError(Exception):
    """Carries the leader's Holdfast status, which is passed on to the client unchanged."""

    def __init__(self, error: grpc.aio.AioRpcError, details: bytes) -> None:
        super().__init__(error.details())
        self.code = error.code()
        self.text = error.details() or ""
        self.details = details

    async def pass_on(self, context: Context) -> None:
        """End the client's call the way the leader ended ours."""
        await context.abort(self.code, self.text, ((_DETAILS_KEY, self.details),))


class LeaderChannel:
    """Opens a channel to the current leader on first use, and tracks its calls.

    Args:
        connect: makes a channel to a client address.

    Attributes:
        successor: the address of the leader for whose sake calls were last given up, if it is known.
    """

    def __init__(self, connect: ChannelFactory = insecure_channel) -> None:
        self.successor: str | None = None
        self._connect = connect
        self._channel: grpc.aio.Channel | None = None
        self._address = ""
        self._making = asyncio.Lock()
        #: Maps each call to its leader's address and its channel.
        self._calls: dict[Any, tuple[str, grpc.aio.Channel | None]] = {}
        #: The channels with an outdated certificate or address that still have running calls.
        self._retired: set[grpc.aio.Channel] = set()
        self._closing: set[asyncio.Task[None]] = set()

    @property
    def active(self) -> int:
        """Return the number of running calls."""
        return len(self._calls)

    async def to(self, address: str) -> grpc.aio.Channel:
        """Return the channel to this leader, and close any channel to a former leader."""
        async with self._making:
            old = self._channel
            if old is not None and self._address == address:
                if not isinstance(self._connect, LinkedChannels) or self._connect.fits(old, address):
                    return old
                self._retired.add(old)
            elif old is not None:
                self._close(old, 1.0)
            self._channel = None
            self._channel = channel = await open_channel(self._connect, address)
            self._address = address
            self._close_retired()
            return channel

    def add(self, call: Any, address: str) -> None:
        """Register a call on the channel that ``to`` has just returned."""
        self._calls[call] = address, self._channel

    def given_up(self, call: Any) -> bool:
        """Tell whether ``leader_is`` ended the call."""
        return call not in self._calls

    def end(self, call: Any) -> None:
        """Forget a call, and cancel it if it still runs."""
        self._calls.pop(call, None)
        call.cancel()
        if self._retired:
            self._close_retired()

    def leader_is(self, address: str | None) -> None:
        """Cancel the calls to any broker other than the leader at ``address``."""
        for call, (there, _) in list(self._calls.items()):
            if there != address:
                self.successor = address
                del self._calls[call]
                call.cancel()

    async def close(self) -> None:
        self.leader_is(None)
        self._close_retired()
        if self._channel is not None:
            channel, self._channel = self._channel, None
            await channel.close(None)
        if self._closing:
            await asyncio.gather(*self._closing)

    def _close_retired(self) -> None:
        for channel in self._retired.difference([channel for _, channel in self._calls.values()]):
            self._retired.discard(channel)
            self._close(channel, None)

    def _close(self, channel: grpc.aio.Channel, grace: float | None) -> None:
        task = asyncio.ensure_future(channel.close(grace))
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)


def leader_address(progress: Progress, topology: Topology, context: Context) -> str:
    """Return the leader's client address. Only a node that does not lead calls this function.

    Raises:
        NoLeaderError: no leader is known, or the call has been forwarded once already.
    """
    leader = progress.leader_id
    if leader is None or leader == topology.node_id:
        raise NoLeaderError("no leader is known; retry")
    address = topology.client_address(leader)
    forwarded = any(key == FORWARDED for key, _ in context.invocation_metadata() or ())
    if address is None or forwarded:
        raise moved(leader, address)
    return address


def moved(leader: str | None, address: str | None) -> NoLeaderError:
    """Build the error that says that this node does not lead, and names the leader if it is known."""
    facts = {} if leader is None else {"leader": leader}
    if address is not None:
        facts["leader_address"] = address
    advice = "retry when a leader is elected" if leader is None else f"send the call to the leader, {leader}"
    return NoLeaderError(f"this broker does not lead; {advice}", metadata=facts)


def status_details(error: grpc.aio.AioRpcError) -> bytes | None:
    """Return the details of a Holdfast status, or None if gRPC itself produced the status."""
    pairs: Any = error.trailing_metadata() or ()
    for key, value in pairs:
        if key == _DETAILS_KEY:
            return value if isinstance(value, bytes) else value.encode("latin-1")
    return None
