"""Opens a connection for frames, in three steps: TCP, the first byte, and TLS.

Handshakes of TLS take processor time, also for strangers. Those who call get a fifth of the engine's thread
at most, one step at a time; the others wait.
"""

from __future__ import annotations

import os
import selectors
import socket
from collections import deque

from holdfast.cluster.ports import Clock
from holdfast.rpc.peer.links import Link, LinkLost, Stage
from holdfast.rpc.peer.sockets import GONE
from holdfast.rpc.peer.tls import FIRST_BYTE, RECORD_BYTES, BrokerTls, TlsStream

#: After a step of a TLS handshake, the next step waits this many times as long as that step took.
_REST = 4.0
#: The wait is capped, because a step that took very long has spent that time waiting for a processor.
_MAX_REST_SECONDS = 0.05


class Opening:
    """Takes connections on, one step at a time.

    Args:
        tls: None: this broker speaks plain text only.
    """

    def __init__(self, tls: BrokerTls | None, clock: Clock) -> None:
        self._tls = tls
        self._clock = clock
        #: These links wait for a check of the certificate files. Each is listed with the number of its check.
        self._looking: deque[tuple[int, Link]] = deque()
        #: These incoming links wait for the next step of their handshakes.
        self._queue: deque[Link] = deque()
        self._rests_until = 0.0

    def begin(self, link: Link, *, plain: bool) -> None:
        """Take on a connection.

        Args:
            plain: do not try TLS. On an incoming connection, the peer's first byte decides instead.
        """
        link.plain = plain or self._tls is None
        if link.inbound:
            link.stage = Stage.GREETING if link.plain else Stage.LISTENING
            link.watch(selectors.EVENT_READ)
        else:
            link.watch(selectors.EVENT_READ | selectors.EVENT_WRITE)

    def due(self, now: float) -> tuple[list[Link], float | None]:
        """List the connections that can go on though their sockets are silent, and when to ask again."""
        found: list[Link] = []
        while self._looking and self._tls is not None and self._tls.has_looked(self._looking[0][0]):
            found.append(self._looking.popleft()[1])
        while self._queue and self._queue[0].closed:
            self._queue.popleft()
        if self._queue and now >= self._rests_until:
            found.append(self._queue.popleft())
        return [link for link in found if not link.closed], self._rests_until if self._queue else None

    def advance(self, link: Link) -> bool:
        """Take a connection one step on; whether frames can flow.

        Raises:
            LinkLost: it has failed; ``TlsFault`` and ``HungUp`` say more.
        """
        if link.stage is Stage.CONNECTING:
            _check_connected(link)
            if not link.plain:
                self._look(link)
                return False
        elif link.stage is Stage.LISTENING:
            assert isinstance(link.stream, socket.socket)
            try:
                first = link.stream.recv(1, socket.MSG_PEEK)
            except BlockingIOError:
                return False
            except OSError as error:
                raise LinkLost(str(error), gone=False) from error
            if first == FIRST_BYTE:
                self._look(link)
                return False
        elif not self._shake_hands(link):
            return False
        link.stage = Stage.GREETING
        link.watch(selectors.EVENT_READ)
        return True

    def _look(self, link: Link) -> None:
        assert self._tls is not None
        link.stage = Stage.WAITING
        link.watch(0)
        self._looking.append((self._tls.look(), link))

    def _shake_hands(self, link: Link) -> bool:
        assert self._tls is not None
        began = self._clock.monotonic()
        if link.inbound and began < self._rests_until:
            link.watch(0)
            self._queue.append(link)
            return False
        if link.stage is Stage.WAITING:
            assert isinstance(link.stream, socket.socket)
            contexts = self._tls.contexts
            context = contexts.server if link.inbound else contexts.client
            try:
                link.stream = TlsStream(link.stream, context, is_server=link.inbound)
            except OSError as error:
                raise LinkLost(str(error), gone=False) from error
            link.read_bytes = RECORD_BYTES
            link.stage = Stage.SHAKING_HANDS
        assert isinstance(link.stream, TlsStream)
        try:
            link.names = link.stream.shake_hands()
        finally:
            if link.inbound:
                now = self._clock.monotonic()
                self._rests_until = now + min(_REST * (now - began), _MAX_REST_SECONDS)
        link.watch(selectors.EVENT_READ)
        return link.names is not None


def _check_connected(link: Link) -> None:
    assert isinstance(link.stream, socket.socket)
    status = link.stream.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    if status:
        raise LinkLost(os.strerror(status), gone=status in GONE)
