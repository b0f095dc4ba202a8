"""Declares what the cluster layer is handed: a clock, randomness, a transport and an event sink.

Nothing in ``cluster`` reads a clock, draws a random number, opens a socket or
starts a timer on its own; brokers hand in the real ones, the simulator hands
in virtual ones.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

import msgspec

from holdfast.v1 import peer_pb2


class Clock(Protocol):
    """Tells the real or the virtual time."""

    def monotonic(self) -> float:
        """Return a time in seconds that never goes back, for timers."""
        ...

    def wall_us(self) -> int:
        """Return microseconds since the Unix epoch; for stamping commands only."""
        ...


Randomness = random.Random


@dataclass(frozen=True, slots=True)
class Load:
    """Reads totals of seconds that tell a busy broker from a slow disk, on the engine's thread.

    A total that the system does not know stays 0.

    Attributes:
        computed_s: returns the time for which the thread has run.
        starved_s: returns the time for which the thread has waited for a processor, as under a CPU limit.
        read_s: returns the time for which all threads have waited for reads from the disk.
    """

    computed_s: Callable[[], float] = float
    starved_s: Callable[[], float] = float
    read_s: Callable[[], float] = float


NO_LOAD = Load()


@dataclass(frozen=True, slots=True)
class PeerConnected:
    """Reports that the link to a peer is up in both directions.

    ``hello`` is the peer's greeting, and ``boot_id`` identifies the present run of its process.
    """

    node_id: str
    client_address: str
    hello: peer_pb2.Hello = field(default_factory=peer_pb2.Hello, compare=False)
    boot_id: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class PeerRefused:
    """Reports that a peer refuses a link. ``cluster.raft.membership.greeting`` has the reasons."""

    node_id: str
    reason: str
    message: str
    hello: peer_pb2.Hello = field(default_factory=peer_pb2.Hello, compare=False)


@dataclass(frozen=True, slots=True)
class PeerDisconnected:
    """Reports that a link is gone, so that frames sent on it may be lost.

    ``refused`` is true if the peer's process is known to be gone, and is not merely silent: the connection
    was reset, ended or refused.
    """

    node_id: str
    refused: bool


class PeerMessage(msgspec.Struct, frozen=True):
    """Carries one frame. Frames arrive in the order sent, and never from a replaced connection."""

    node_id: str
    frame: peer_pb2.PeerFrame
    #: The transport puts the commands of an append's entries here if it kept them out of the frame.
    commands: Sequence[bytes] = ()


@dataclass(frozen=True, slots=True)
class PeerActive:
    """Reports that part of a frame has arrived, as happens with a large frame on a slow link."""

    node_id: str


TransportEvent = PeerConnected | PeerDisconnected | PeerMessage | PeerActive | PeerRefused


#: A peer refuses a link with this reason while another process has the same broker name. That process can
#: stop at any moment, so the refusal is temporary.
IN_USE = "IN_USE"


@dataclass(frozen=True, slots=True)
class Refusal:
    """Holds the reason for refusing a link, which is sent to the peer."""

    reason: str
    message: str


class Greeter(Protocol):
    """Builds handshakes and decides which peers to accept, on the engine thread."""

    def hello(self) -> peer_pb2.Hello:
        """Build this node's handshake. The transport adds names and addresses."""
        ...

    def refusal(self, hello: peer_pb2.Hello, boot_id: int) -> Refusal | None:
        """Return the reason to refuse the peer that sent this handshake, or None to accept it."""
        ...


class Transport(Protocol):
    """Carries frames to and from the other brokers.

    Any thread may call ``wake``. Only the engine thread may call the other methods.

    Frames are delivered in order or not at all: a frame that cannot be sent
    is dropped, never reordered. Buffers are bounded.
    """

    def attach(self, greeter: Greeter) -> None:
        """Set the greeter that decides handshakes. Call this before ``start``."""
        ...

    def set_peers(self, peers: Mapping[str, str]) -> None:
        """Keep links to these nodes, each at host:port. An empty address keeps the known one.

        An existing link to any other node stays open, but is not reconnected.
        """
        ...

    def disconnect(self, node_id: str, why: str) -> None:
        """End the link to a node, if there is one. The next link begins with a new handshake."""
        ...

    def start(self) -> None: ...

    def poll(self, timeout: float) -> Sequence[TransportEvent]:
        """Wait up to ``timeout`` seconds for events or ``wake``; may return none."""
        ...

    def send(self, node_id: str, frame: peer_pb2.PeerFrame) -> bool:
        """Queue a frame and try to write it at once; False when it was dropped."""
        ...

    def send_append(self, node_id: str, frame: peer_pb2.PeerFrame, commands: Sequence[bytes]) -> bool:
        """Send an append like ``send``, with its ``commands`` apart so that they need not be copied."""
        ...

    def backlog(self, node_id: str) -> int:
        """Return the bytes queued for the peer and not yet handed to the network."""
        ...

    def wake(self) -> None:
        """Make ``poll`` return soon. From any thread."""
        ...

    def close(self) -> None: ...


#: This function receives typed events for telemetry. It must not raise or block.
EventSink = Callable[[object], None]
