"""Connections between clients and nodes, and what becomes of them."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Any, Literal, Protocol

from holdfast.chaos.sim.environment.world import World
from holdfast.chaos.sim.rpc.status import UNAVAILABLE, Status

#: When a silent peer is given up (seconds after the silence began): by clients, by servers.
CLIENT_KEEPALIVE = (10.0, 15.0)
SERVER_KEEPALIVE = (15.0, 20.0)

Link = Literal["silent", "refused"]


class ClientEnd(Protocol):
    """Stands for the client's end of a call."""

    def broken(self, status: Status) -> None: ...


class ServerEnd(Protocol):
    """Stands for the server's end of a call."""

    def message(self, raw: bytes) -> None: ...

    def was_read(self, size: int) -> None: ...

    def half_close(self) -> None: ...

    def client_closed(self) -> None: ...


class Server(Protocol):
    """Accepts the calls that arrive at an address."""

    address: str

    def accept(self, wire: Wire, call: Any, request: bytes | None) -> ServerEnd | None: ...


class ClientNetwork:
    """Connections between clients (and nodes that call nodes) and the nodes' services."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.rng = world.stream("client-network")
        self.latency = (0.0002, 0.0008)
        #: The bytes per second of each client with a slow link. Its connections share them in each direction.
        self.bandwidth: dict[str, float] = {}
        self._busy_until: dict[tuple[str, int], float] = {}
        self.messages = 0
        self._servers: dict[str, Server] = {}
        self._cuts: dict[tuple[str, str], Link] = {}
        self._frozen: set[str] = set()
        self._silent: set[str] = set()
        self._wires: dict[Wire, None] = {}
        #: From the first to the second time of each item, some connection may have held its messages back.
        self.stalls: list[tuple[float, float]] = []

    def _note_stall(self) -> None:
        """Begin or end a stall, after a link or a server has changed."""
        is_stalled = bool(self._frozen or self._silent) or "silent" in self._cuts.values()
        was_stalled = bool(self.stalls) and self.stalls[-1][1] == math.inf
        if is_stalled and not was_stalled:
            self.stalls.append((self.world.now, math.inf))
        elif was_stalled and not is_stalled:
            self.stalls[-1] = self.stalls[-1][0], self.world.now

    # -- processes come and go -------------------------------------------------------

    def serve(self, server: Server) -> None:
        """A node's process listens."""
        self._servers[server.address] = server
        self._silent.discard(server.address)
        self._note_stall()

    def server_died(self, address: str, how: Literal["reset", "end", "silent"] = "reset") -> None:
        """A node's process is gone.

        Args:
            how: its kernel tells clients at once (``reset``: what was under way
                is lost; ``end``: what it had sent arrives first), or, without
                power, not at all.
        """
        server = self._servers.pop(address, None)
        if server is None:
            return
        if how == "silent":
            self._silent.add(address)
        self._note_stall()
        for wire in self._wires_of(address):
            wire.server_gone(how)

    def client_died(self, client: str) -> None:
        """A client's process is gone; its connections are closed by its kernel."""
        for wire in [wire for wire in self._wires if wire.client == client]:
            wire.client_gone()

    def freeze(self, address: str) -> None:
        """A node's process stands still; its kernel takes what comes, and nobody answers."""
        self._frozen.add(address)
        self._note_stall()
        for wire in self._wires_of(address):
            wire.watch_client()

    def thaw(self, address: str) -> None:
        self._frozen.discard(address)
        self._note_stall()

    # -- links ------------------------------------------------------------------------------

    def cut(self, client: str, address: str, how: Link = "silent") -> None:
        """Nothing passes between a client and a node; ``refused``: connections break and are refused."""
        self._cuts[client, address] = how
        self._note_stall()
        for wire in self._wires_of(address):
            if wire.client == client:
                if how == "refused":
                    wire.cut_off(Status(UNAVAILABLE, "recvmsg:Connection reset by peer"))
                else:
                    wire.go_silent()

    def heal(self, client: str, address: str) -> None:
        self._cuts.pop((client, address), None)
        self._note_stall()
        for wire in self._wires_of(address):
            if wire.client == client:
                wire.come_back()

    def heal_all(self) -> None:
        for client, address in list(self._cuts):
            self.heal(client, address)

    def reachable(self, client: str, address: str) -> Literal["yes", "refused", "silent"]:
        cut = self._cuts.get((client, address))
        if cut is not None:
            return cut
        if address in self._frozen or address in self._silent:
            return "silent"
        return "yes" if address in self._servers else "refused"

    def quiet(self, wire: Wire) -> bool:
        """Whether the wire's client hears nothing from the other end."""
        return wire.silent or wire.address in self._frozen or wire.server_silent

    # -- for channels ---------------------------------------------------------------------------

    def connect(self, client: str, address: str, on_lost: Callable[[Wire], None]) -> Wire:
        """Open a connection. ``on_lost`` is called when the client's end closes."""
        wire = Wire(self, client, self._servers[address], on_lost)
        self._wires[wire] = None
        return wire

    def delay(self) -> float:
        low, high = self.latency
        return low + (high - low) * self.rng.random()

    def transmit(self, client: str, direction: int, size: int) -> float:
        """Queue bytes on a client's link, and return the time at which the last of them has left."""
        if client not in self.bandwidth:
            return self.world.now
        start = max(self.world.now, self._busy_until.get((client, direction), 0.0))
        end = self._busy_until[client, direction] = start + size / self.bandwidth[client]
        return end

    def forget(self, wire: Wire) -> None:
        self._wires.pop(wire, None)

    def _wires_of(self, address: str) -> list[Wire]:
        return [wire for wire in self._wires if wire.address == address]


class Wire:
    """One connection: what is sent on it arrives in order, or never."""

    def __init__(
        self, network: ClientNetwork, client: str, server: Server, on_lost: Callable[[Wire], None]
    ) -> None:
        self.network = network
        self.world = network.world
        self.server = server
        self.client = client
        self.address = server.address
        self.silent = False
        self.server_silent = False
        self.client_up = True
        self.server_up = True
        self.client_calls: dict[ClientEnd, None] = {}
        self.server_calls: dict[ServerEnd, None] = {}
        self._on_lost = on_lost
        self._last = [0.0, 0.0]
        self._sources = (f"{self.client} > {self.address}", f"{self.address} > {self.client}")
        self._held: list[Callable[[], None]] = []
        self._silences = 0

    # -- messages ----------------------------------------------------------------------

    def to_server(self, action: Callable[[], None], size: int = 0) -> None:
        if self.client_up:
            self._send(0, partial(self._at_server, action), size)

    def to_client(self, action: Callable[[], None], size: int = 0) -> None:
        if self.server_up:
            self._send(1, partial(self._at_client, action), size)

    def _send(self, direction: int, arrival: Callable[[], None], size: int = 0) -> None:
        network = self.network
        network.messages += 1
        when = network.transmit(self.client, direction, size) + network.delay()
        when = max(when, self._last[direction])
        self._last[direction] = when
        self.world.at(when, arrival, self._sources[direction])

    def _at_server(self, action: Callable[[], None]) -> None:
        if self.silent:
            self._held.append(partial(self._at_server, action))
        elif self.server_up:
            action()

    def _at_client(self, action: Callable[[], None]) -> None:
        if self.silent:
            self._held.append(partial(self._at_client, action))
        elif self.client_up:
            action()

    # -- its end --------------------------------------------------------------------------

    def server_gone(self, how: Literal["reset", "end", "silent"]) -> None:
        self.server_up = False
        self.server_calls.clear()
        if how == "silent":
            self.server_silent = True
            self.watch_client()
            return
        end = partial(self.end_client, Status(UNAVAILABLE, "Socket closed"))
        if how == "reset":
            self.world.at(self.world.now + self.network.delay(), partial(self._at_client, end))
        else:
            self._send(1, partial(self._at_client, end))

    def client_gone(self) -> None:
        """The client closed the connection, or its process died."""
        if self.client_up:
            self._send(0, partial(self._at_server, self.end_server))
            self.client_up = False
            self.client_calls.clear()
            self._on_lost(self)
            if not self.server_up:
                self.network.forget(self)

    def cut_off(self, status: Status) -> None:
        """Both ends are told."""
        self.end_client(status)
        self.end_server()

    def end_client(self, status: Status) -> None:
        if not self.client_up:
            return
        self.client_up = False
        self._on_lost(self)
        for call in list(self.client_calls):
            call.broken(status)
        self.client_calls.clear()
        if not self.server_up:
            self.network.forget(self)

    def end_server(self) -> None:
        if not self.server_up:
            return
        self.server_up = False
        for call in list(self.server_calls):
            call.client_closed()
        self.server_calls.clear()
        if not self.client_up:
            self.network.forget(self)

    # -- silence ----------------------------------------------------------------------------

    def go_silent(self) -> None:
        if self.silent:
            return
        self.silent = True
        self._silences += 1
        self.watch_client()
        low, high = SERVER_KEEPALIVE
        after = low + (high - low) * self.network.rng.random()
        self.world.at(self.world.now + after, partial(self._server_waited, self._silences))

    def watch_client(self) -> None:
        """The other end says nothing from now on: give it up when that lasts."""
        low, high = CLIENT_KEEPALIVE
        after = low + (high - low) * self.network.rng.random()
        self.world.at(self.world.now + after, self._client_waited)

    def _client_waited(self) -> None:
        if self.client_up and self.network.quiet(self):
            self.end_client(Status(UNAVAILABLE, "keepalive watchdog timeout"))

    def _server_waited(self, silence: int) -> None:
        if self.silent and self._silences == silence:
            self.end_server()

    def come_back(self) -> None:
        """The link works again: what was held is sent once more, after a while."""
        if self.silent:
            silence = self._silences
            self.world.at(
                self.world.now + 0.2 + 0.8 * self.network.rng.random(), partial(self._resend, silence)
            )

    def _resend(self, silence: int) -> None:
        cut = self.network.reachable(self.client, self.address) == "silent"
        if not self.silent or self._silences != silence or (cut and not self.server_silent):
            return
        self.silent = False
        held, self._held = self._held, []
        for arrival in held:
            arrival()
        if self.client_up and not self.server_up and not self.server_silent:
            self.end_client(Status(UNAVAILABLE, "recvmsg:Connection reset by peer"))
        elif self.server_up and not self.client_up:
            self.end_server()
