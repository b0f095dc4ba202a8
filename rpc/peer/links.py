"""Reads and writes the non-blocking socket of one connection to another broker."""

from __future__ import annotations

import errno
import selectors
import socket
from collections import deque
from collections.abc import Sequence
from enum import Enum, auto
from itertools import islice
from typing import Protocol

from holdfast.rpc.peer.framing import FrameDecoder
from holdfast.rpc.peer.resolver import Address
from holdfast.rpc.peer.sockets import GONE, was_unanswered

_READ_BYTES = 1 << 18
_PARTS_AT_ONCE = 64
#: One flush writes about this many bytes at most, so that a busy peer does not keep the others waiting.
_FLUSH_BYTES = 4 << 20


class Stream(Protocol):
    """Describes a non-blocking socket, or a wrapper such as a TLS stream."""

    def recv(self, size: int, /) -> bytes: ...

    def sendmsg(self, parts: Sequence[bytes | memoryview], /) -> int:
        """Send what fits. After ``BlockingIOError`` the next call begins with the same bytes."""
        ...

    def fileno(self) -> int: ...

    def close(self) -> None: ...


class LinkLost(Exception):
    """Reports that a connection has failed or was closed.

    Args:
        gone: the peer's process is known to have ended, and is not merely silent.
    """

    def __init__(self, why: str, *, gone: bool) -> None:
        super().__init__(why)
        self.gone = gone


class Stage(Enum):
    """Names the stages of opening a connection."""

    #: The socket is not connected yet.
    CONNECTING = auto()
    #: The first byte will tell whether the other side speaks TLS.
    LISTENING = auto()
    #: The TLS handshake waits briefly before it begins or continues.
    WAITING = auto()
    SHAKING_HANDS = auto()
    #: Frames may flow, of which the first is a Hello.
    GREETING = auto()
    READY = auto()


class Link:
    """Holds one connection to a peer.

    Args:
        sock: a non-blocking socket.
        selector: the transport's selector, in which the link is its key's data.
        node_id: the dialled peer. For an inbound link it is None until the Hello arrives.
        address: the peer's socket address.
        max_frame_bytes: the limit that applies until the link is ready.
    """

    __slots__ = (
        "_events",
        "_out",
        "_selector",
        "address",
        "decoder",
        "has_timed_out",
        "inbound",
        "names",
        "node_id",
        "opened_at",
        "out_bytes",
        "partial_since",
        "plain",
        "read_bytes",
        "stage",
        "stream",
    )

    def __init__(
        self,
        sock: socket.socket,
        selector: selectors.BaseSelector,
        *,
        node_id: str | None,
        address: Address,
        opened_at: float,
        max_frame_bytes: int,
    ) -> None:
        self.stream: Stream = sock
        #: The most bytes that one read returns. A shorter read means that the socket is drained.
        self.read_bytes = _READ_BYTES
        self._selector = selector
        self._events = 0
        self.stage = Stage.LISTENING if node_id is None else Stage.CONNECTING
        self.inbound = node_id is None
        self.node_id = node_id
        self.address = address
        self.opened_at = opened_at
        self.decoder = FrameDecoder(max_frame_bytes)
        #: This side does not begin with TLS.
        self.plain = True
        self._out: deque[memoryview] = deque()
        self.out_bytes = 0
        #: The time at which an incomplete frame began, or was last reported to the engine.
        self.partial_since: float | None = None
        #: The broker names in the peer's certificate, or None if the link is in plain text.
        self.names: frozenset[str] | None = None
        #: The system has given up the connection, because the peer acknowledged nothing.
        self.has_timed_out = False

    @property
    def host(self) -> str:
        return str(self.address[1][0])

    @property
    def closed(self) -> bool:
        return self.stream.fileno() < 0

    def watch(self, events: int) -> None:
        """Have ``poll`` look for these events of the socket. With 0, the socket is not watched."""
        if events == self._events:
            return
        if not events:
            self._selector.unregister(self.stream)
        elif self._events:
            self._selector.modify(self.stream, events, self)
        else:
            self._selector.register(self.stream, events, self)
        self._events = events

    def write(self, *parts: bytes) -> None:
        """Send what the network takes now, and keep the rest."""
        sent = 0
        if not self._out:
            try:
                sent = self.stream.sendmsg(parts)
            except BlockingIOError:
                pass
            except OSError as error:
                # Only note the error here. The selector reports it too, and ``poll`` then closes the link.
                self._lost(error)
        for part in parts:
            if sent >= len(part):
                sent -= len(part)
                continue
            self._out.append(memoryview(part)[sent:])
            self.out_bytes += len(part) - sent
            sent = 0
        if self._out:
            self.watch(selectors.EVENT_READ | selectors.EVENT_WRITE)

    def flush(self) -> None:
        """Send the buffered bytes.

        Raises:
            LinkLost: the connection has failed.
        """
        out, enough = self._out, self.out_bytes - _FLUSH_BYTES
        try:
            while out:
                sent = self.stream.sendmsg(list(islice(out, _PARTS_AT_ONCE)))
                self.out_bytes -= sent
                while out and sent >= len(out[0]):
                    sent -= len(out.popleft())
                if sent:
                    out[0] = out[0][sent:]
                    return
                if out and self.out_bytes <= enough:
                    return
        except BlockingIOError:
            return
        except OSError as error:
            raise self._lost(error) from error
        self.watch(selectors.EVENT_READ)

    def receive(self) -> bytes | None:
        """Return the received bytes, or None if there are none.

        Raises:
            LinkLost: the connection has failed, or the other side has closed it.
        """
        try:
            data = self.stream.recv(self.read_bytes)
        except BlockingIOError:
            return None
        except OSError as error:
            raise self._lost(error) from error
        if not data:
            self.has_timed_out |= was_unanswered(self.stream.fileno())
            raise LinkLost("timed out" if self.has_timed_out else "closed by the peer", gone=True)
        return data

    def close(self) -> None:
        """Close the socket, and forget what was to be sent."""
        if not self.closed:
            self.watch(0)
            self.stream.close()
        self._out.clear()
        self.out_bytes = 0

    def _lost(self, error: OSError) -> LinkLost:
        self.has_timed_out |= error.errno == errno.ETIMEDOUT or was_unanswered(self.stream.fileno())
        return LinkLost(str(error), gone=error.errno in GONE)
