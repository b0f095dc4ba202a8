"""A client's channel: it connects when it is needed, and again after a pause."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial
from typing import Any, cast

import grpc

from holdfast.chaos.sim.environment.loop import SimLoop
from holdfast.chaos.sim.rpc.calls import ClientCall, StreamCall, UnaryCall
from holdfast.chaos.sim.rpc.network import ClientNetwork, Wire
from holdfast.chaos.sim.rpc.status import UNAVAILABLE, Status

_REFUSED = (
    "failed to connect to all addresses; last error: UNKNOWN: {address}: "
    "Failed to connect to remote host: connect: Connection refused (111)"
)
_TIMED_OUT = (
    "failed to connect to all addresses; last error: UNKNOWN: {address}: "
    "Failed to connect to remote host: Timeout occurred: FD Shutdown"
)


def open_channel(
    network: ClientNetwork, client: str, loop: SimLoop, address: str, options: Iterable[tuple[str, Any]] = ()
) -> grpc.aio.Channel:
    """Return a channel like those of ``grpc.aio.insecure_channel``."""
    return cast(grpc.aio.Channel, SimChannel(network, client, loop, address, options))


class SimChannel:
    """What of ``grpc.aio.Channel`` the client library and the brokers use."""

    def __init__(
        self,
        network: ClientNetwork,
        client: str,
        loop: SimLoop,
        address: str,
        options: Iterable[tuple[str, Any]] = (),
    ) -> None:
        given = dict(options)
        self.network = network
        self.client = client
        self.loop = loop
        self.address = address
        self.closed = False
        self.calls: dict[ClientCall, None] = {}
        self._wire: Wire | None = None
        self._connecting = False
        self._waiting: list[ClientCall] = []
        self._first = given.get("grpc.initial_reconnect_backoff_ms", 1_000) / 1000
        self._longest = given.get("grpc.max_reconnect_backoff_ms", 120_000) / 1000
        self._patience = given.get("grpc.min_reconnect_backoff_ms", 20_000) / 1000
        self._backoff = self._first
        self._retry_at = 0.0
        self._last_failure = ""
        self._drained: asyncio.Future[None] | None = None

    # -- as grpc.aio has it ----------------------------------------------------------------

    def get_state(self) -> grpc.ChannelConnectivity:
        return grpc.ChannelConnectivity.CONNECTING if self._wire is None else grpc.ChannelConnectivity.READY

    def unary_unary(
        self, path: str, request_serializer: Any = None, response_deserializer: Any = None
    ) -> Callable[..., UnaryCall]:
        return partial(self._unary_unary, path, request_serializer, response_deserializer)

    def unary_stream(
        self, path: str, request_serializer: Any = None, response_deserializer: Any = None
    ) -> Callable[..., StreamCall]:
        return partial(self._unary_stream, path, request_serializer, response_deserializer)

    def stream_stream(
        self, path: str, request_serializer: Any = None, response_deserializer: Any = None
    ) -> Callable[..., StreamCall]:
        return partial(self._stream_stream, path, request_serializer, response_deserializer)

    async def close(self, grace: float | None = None) -> None:
        self.closed = True
        if grace and self.calls:
            self._drained = self.loop.create_future()
            await asyncio.wait([self._drained], timeout=grace)
        for call in list(self.calls):
            call.cancel()
        wire, self._wire = self._wire, None
        if wire is not None:
            wire.client_gone()

    # -- calls --------------------------------------------------------------------------------

    def _unary_unary(
        self,
        path: str,
        serialize: Any,
        deserialize: Any,
        request: Any,
        *,
        timeout: float | None = None,
        metadata: Iterable[tuple[str, str | bytes]] = (),
    ) -> UnaryCall:
        raw = request if serialize is None else serialize(request)
        call = UnaryCall(self, path, deserialize, timeout, tuple(metadata), raw)
        self._begin(call)
        return call

    def _unary_stream(
        self,
        path: str,
        serialize: Any,
        deserialize: Any,
        request: Any,
        *,
        timeout: float | None = None,
        metadata: Iterable[tuple[str, str | bytes]] = (),
    ) -> StreamCall:
        raw = request if serialize is None else serialize(request)
        call = StreamCall(self, path, deserialize, timeout, tuple(metadata), raw, None)
        self._begin(call)
        return call

    def _stream_stream(
        self,
        path: str,
        serialize: Any,
        deserialize: Any,
        request_iterator: AsyncIterator[Any] | None = None,
        *,
        timeout: float | None = None,
        metadata: Iterable[tuple[str, str | bytes]] = (),
    ) -> StreamCall:
        call = StreamCall(self, path, deserialize, timeout, tuple(metadata), None, serialize)
        self._begin(call)
        if request_iterator is not None:
            call.consume(request_iterator)
        return call

    def _begin(self, call: ClientCall) -> None:
        if self.closed:
            raise grpc.aio.UsageError("Channel is closed.")
        self.calls[call] = None
        if self._wire is not None:
            call.connected(self._wire)
        elif self._connecting:
            self._waiting.append(call)
        elif self.network.world.now < self._retry_at:
            self.loop.call_soon(call.broken, Status(UNAVAILABLE, self._last_failure))
        else:
            self._waiting.append(call)
            self._connect()

    def ended(self, call: ClientCall) -> None:
        self.calls.pop(call, None)
        if not self.calls and self._drained is not None and not self._drained.done():
            self._drained.set_result(None)

    # -- connecting ------------------------------------------------------------------------------

    def _connect(self) -> None:
        self._connecting = True
        network = self.network
        if network.reachable(self.client, self.address) == "silent":
            after = max(self._patience, self._backoff)
        else:
            after = 3 * network.delay()
        network.world.at(network.world.now + after, self._connected)

    def _connected(self) -> None:
        self._connecting = False
        if self.closed or self.loop.dead:
            return
        network = self.network
        state = network.reachable(self.client, self.address)
        waiting, self._waiting = self._waiting, []
        if state == "yes":
            self._backoff = self._first
            self._wire = wire = network.connect(self.client, self.address, self._lost)
            for call in waiting:
                if not call.done():
                    call.connected(wire)
            return
        text = _REFUSED if state == "refused" else _TIMED_OUT
        self._last_failure = text.format(address=self.address)
        self._retry_at = network.world.now + self._backoff * (0.8 + 0.4 * network.rng.random())
        self._backoff = min(self._backoff * 1.6, self._longest)
        for call in waiting:
            call.broken(Status(UNAVAILABLE, self._last_failure))

    def _lost(self, wire: Wire) -> None:
        if self._wire is wire:
            self._wire = None
