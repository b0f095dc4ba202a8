"""Limits the bytes of messages on their way to readers, even if the readers do not read.

gRPC keeps a whole message until the client's flow-control window lets it through, so each stalled reader
costs its broker one message. All streams of a node share one limit, and one connection may use only a part of
it, so that it cannot starve the others. Messages get smaller near the limit, and at the limit streams take
turns. A stream that stalls for long while others wait is ended.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import AbstractContextManager
from dataclasses import dataclass

logger = logging.getLogger("holdfast.rpc.egress")

#: ``allowance`` never limits a message to fewer bytes than this, however few bytes are free.
_LEAST = 64 << 10
_LOOK_S = 1.0


@dataclass(eq=False, slots=True)
class _Held:
    size: int
    since: float
    peer: str
    stream: asyncio.Task[object] | None
    egress: Egress

    def __enter__(self) -> None:
        self.egress._take(self)

    def __exit__(self, *failure: object) -> None:
        self.egress._give(self)


class Egress:
    """Counts the messages of one node that are being sent; event loop only.

    Args:
        max_bytes: the limit for all messages together. The last message may exceed it.
        max_bytes_per_peer: the limit for one connection.
        stalled_after: seconds a message may stand still before its stream is
            ended for the sake of those that wait.
    """

    def __init__(self, max_bytes: int, max_bytes_per_peer: int, stalled_after: float) -> None:
        self._max_bytes = max_bytes
        self._max_bytes_per_peer = max_bytes_per_peer
        self._stalled_after = stalled_after
        self._held: dict[_Held, None] = {}  # The oldest message comes first.
        self._of_peer: dict[str, int] = {}
        self._waiting: dict[asyncio.Future[None], str] = {}  # The oldest waiter comes first.
        self._granted: asyncio.Future[None] | None = None  # This waiter has the turn, but has not sent yet.
        self.bytes = 0
        self.ended = 0

    def stream(self, peer: str) -> EgressStream:
        """Return one stream's handle on the limit. ``peer`` names its connection."""
        return EgressStream(self, peer)

    def _room(self, peer: str) -> int:
        return min(self._max_bytes - self.bytes, self._max_bytes_per_peer - self._of_peer.get(peer, 0))

    async def _turn(self, peer: str) -> None:
        loop = asyncio.get_running_loop()
        mine = loop.create_future()
        self._waiting[mine] = peer
        try:
            while not mine.done():
                await asyncio.wait((mine,), timeout=_LOOK_S)
                if not mine.done():
                    self._end_stalled(peer, loop.time())
        finally:
            self._waiting.pop(mine, None)
            # Wake the next waiter only after this waiter has had the chance to take its bytes.
            if self._granted is mine:
                loop.call_soon(self._taken)

    def _take(self, held: _Held) -> None:
        self._held[held] = None
        self.bytes += held.size
        self._of_peer[held.peer] = self._of_peer.get(held.peer, 0) + held.size

    def _give(self, held: _Held) -> None:
        del self._held[held]
        self.bytes -= held.size
        left = self._of_peer.pop(held.peer) - held.size
        if left:
            self._of_peer[held.peer] = left
        if self._waiting:
            self._hand_on()

    def _taken(self) -> None:
        self._granted = None
        self._hand_on()

    def _hand_on(self) -> None:
        """Give the turn to the first waiter that has room, unless another waiter has the turn."""
        if self._granted is not None:
            return
        for mine, peer in self._waiting.items():
            if self.bytes >= self._max_bytes:
                return
            if self._room(peer) > 0:
                del self._waiting[mine]
                self._granted = mine
                mine.set_result(None)
                return

    def _end_stalled(self, peer: str, now: float) -> None:
        """End the longest-stalled stream among those that hold the bytes for which ``peer`` waits."""
        anyone = self.bytes >= self._max_bytes
        for held in self._held:
            if now - held.since < self._stalled_after:
                return
            if (anyone or held.peer == peer) and held.stream is not None and not held.stream.done():
                logger.warning(
                    "ending a stream to %s: it read nothing for %.0f s while other streams waited. Check "
                    "the client",
                    held.peer,
                    now - held.since,
                    extra={"client": held.peer, "seconds": round(now - held.since, 1)},
                )
                held.stream.cancel()
                held.stream = None
                self.ended += 1
                return


class EgressStream:
    """Applies the limits of ``Egress`` to one stream."""

    __slots__ = ("_egress", "_peer")

    def __init__(self, egress: Egress, peer: str) -> None:
        self._egress = egress
        self._peer = peer

    @property
    def full(self) -> bool:
        """Tell whether ``turn`` would wait."""
        return self._egress._granted is not None or self._egress._room(self._peer) <= 0

    async def turn(self) -> None:
        """Wait until there is room. The caller must then reach ``sending`` without another await."""
        if self.full:
            await self._egress._turn(self._peer)

    def allowance(self, wanted: int) -> int:
        """Return how large the next message should be, in bytes."""
        return min(wanted, max(_LEAST, self._egress._room(self._peer) // 4))

    def reserving(self, size: int) -> AbstractContextManager[None]:
        """Return a context manager that counts ``size`` bytes which the stream has yet to begin sending."""
        return _Held(size, asyncio.get_running_loop().time(), self._peer, None, self._egress)

    def sending(self, size: int) -> AbstractContextManager[None]:
        """Return a context manager that counts ``size`` bytes, around the ``yield`` that sends them."""
        now = asyncio.get_running_loop().time()
        return _Held(size, now, self._peer, asyncio.current_task(), self._egress)
