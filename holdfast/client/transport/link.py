"""A channel that is replaced when the client's certificates are, and lives as long as its calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

import grpc

from holdfast.client.process.forking import FORKS
from holdfast.client.transport.credentials import Credentials


class Channel:
    """One of gRPC's channels: it keeps the certificates that it was made with (grpc issue 41779)."""

    def __init__(self, channel: grpc.aio.Channel, credentials: grpc.ChannelCredentials | None) -> None:
        self.grpc = channel
        self.credentials = credentials
        #: Calls made often, by path.
        self.unary: dict[str, Any] = {}
        self.calls = 0
        #: The keys are the streams on this channel. A set would have no fixed order for the simulator.
        self.streams: WeakKeyDictionary[Any, None] = WeakKeyDictionary()

    async def close(self, grace: float | None) -> None:
        """Close the channel, and cancel the streams that grpcio 1.82 and older would leave running."""
        await self.grpc.close(grace)
        for stream in list(self.streams):
            if not stream.done():
                stream.cancel()


class Link:
    """The way to one broker.

    New calls go over a channel with the present certificates. Calls that are under way stay on theirs: none
    is cut off because a certificate was renewed.

    Args:
        connect: makes a channel.
    """

    def __init__(
        self, connect: Callable[[grpc.ChannelCredentials | None], grpc.aio.Channel], credentials: Credentials
    ) -> None:
        self._connect = connect
        self._credentials = credentials
        self._channel: Channel | None = None
        #: Channels with certificates of before, and the ends of those whose last call has ended.
        self._old: set[Channel] = set()
        self._ends: set[asyncio.Task[None]] = set()

    @property
    def is_open(self) -> bool:
        """Tell whether a channel has been made and not closed."""
        return self._channel is not None

    def channel(self) -> Channel:
        """The channel for a new call."""
        present = self._credentials.channel
        channel = self._channel
        if channel is not None and channel.credentials is present:
            return channel
        FORKS.wait()
        self._channel = Channel(self._connect(present), present)
        if channel is not None:
            self._old.add(channel)
            self._close_unused(channel)
        return self._channel

    def carry(self, channel: Channel, call: Any) -> None:
        """Keep the channel for as long as the call lasts."""
        channel.calls += 1
        call.add_done_callback(lambda _: self.ended(channel))

    def ended(self, channel: Channel) -> None:
        """One of the channel's calls has ended."""
        channel.calls -= 1
        if channel in self._old:
            self._close_unused(channel)

    async def close(self, grace: float | None = None) -> None:
        """Cut off all calls, after seconds of grace, and keep nothing of gRPC's until the next one."""
        channels, self._old = [*self._old], set()
        if self._channel is not None:
            channels.append(self._channel)
            self._channel = None
        await asyncio.gather(*[channel.close(grace) for channel in channels], *self._ends)

    def _close_unused(self, channel: Channel) -> None:
        if channel.calls:
            return
        self._old.discard(channel)
        end = asyncio.get_running_loop().create_task(channel.close(None))
        self._ends.add(end)
        end.add_done_callback(self._ends.discard)
