"""Limits the requests that a node has accepted and not yet answered.

At the limit, unary calls are refused at once, and their callers back off. Streams wait instead, which creates
back-pressure, because unread requests fill the connection's window. Critical records may exceed the limit by
an eighth, and transactions that settle delivered records by another eighth.
"""

from __future__ import annotations

import asyncio
from collections import deque

from holdfast.common.leader_change import stopping_error
from holdfast.errors import OverloadedError

#: A client with a backlog typically sends this many bytes in one request.
_BURST_BYTES = 1 << 20


class Admission:
    """Counts publishes in flight on one node; event loop only.

    Args:
        max_calls: requests in flight.
        max_bytes: their payload, in bytes; at least the largest request.
    """

    __slots__ = (
        "_closed",
        "_idle",
        "_max_bytes",
        "_max_calls",
        "_urgent",
        "_waiting",
        "bytes",
        "calls",
        "streams",
    )

    def __init__(self, max_calls: int, max_bytes: int) -> None:
        self._max_calls = max_calls
        self._max_bytes = max_bytes
        self.calls = 0
        self.bytes = 0
        #: The number of open publish streams, which their service updates.
        self.streams = 0
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()
        self._urgent: deque[tuple[int, asyncio.Future[None]]] = deque()
        self._closed = False
        self._idle: asyncio.Future[None] | None = None

    @property
    def crowded(self) -> bool:
        """Tell whether more than half of the bytes are in use, or requests are waiting."""
        return self.bytes > self._max_bytes >> 1 or bool(self._waiting or self._urgent)

    @property
    def oversubscribed(self) -> bool:
        """Tell whether a burst from all open streams would exceed the bound."""
        return self.streams * _BURST_BYTES > self._max_bytes

    @property
    def share(self) -> int:
        """Return the bytes that each open stream may have in flight while the node is crowded."""
        return self._max_bytes // max(1, self.streams)

    def enter(self, size: int, *, urgent: bool = False) -> None:
        """Take a request of ``size`` bytes; every ``enter`` needs a ``leave``.

        Args:
            urgent: the request may use the reserve for critical records, and overtakes ordinary waiters.

        Raises:
            OverloadedError: the node is at its bound.
            UnavailableError: the node is stopping.
        """
        if self._closed:
            raise stopping_error()
        if self._urgent or (self._waiting and not urgent) or not self._has_room(size, urgent=urgent):
            raise self._full()
        self.calls += 1
        self.bytes += size

    def enter_first(self, size: int) -> None:
        """Admit a request of any size ahead of all waiters, into a reserve that publishes cannot use.

        Raises:
            OverloadedError: other such requests have filled that room.
            UnavailableError: the node is stopping.
        """
        if self._closed:
            raise stopping_error()
        if self.calls >= self._max_calls * 1.25 or self.bytes >= self._max_bytes * 1.25:
            raise self._full()
        self.calls += 1
        self.bytes += size

    async def enter_wait(self, size: int, *, urgent: bool = False) -> None:
        """Wait for room and ``enter``. Urgent requests go first, and each kind keeps its order.

        Raises:
            UnavailableError: the node is stopping.
        """
        if self._closed:
            raise stopping_error()
        if self._urgent or (self._waiting and not urgent) or not self._fits(size, urgent=urgent):
            turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            (self._urgent if urgent else self._waiting).append((size, turn))
            try:
                await turn
            except asyncio.CancelledError:
                if turn.done() and not turn.cancelled() and turn.exception() is None:
                    self.leave(size)  # The request was admitted just before the cancellation.
                else:
                    self._waiting = deque(entry for entry in self._waiting if entry[1] is not turn)
                    self._urgent = deque(entry for entry in self._urgent if entry[1] is not turn)
                    self._admit_waiters()
                raise
        else:
            self.calls += 1
            self.bytes += size

    def leave(self, size: int) -> None:
        """Free the capacity of an answered request."""
        self.calls -= 1
        self.bytes -= size
        if self._waiting or self._urgent:
            self._admit_waiters()
        if self._idle is not None and not self.calls and not self._idle.done():
            self._idle.set_result(None)

    def resize(self, old: int, new: int) -> None:
        """Correct the size of a request that entered with an estimate."""
        self.bytes += new - old
        if self._waiting or self._urgent:
            self._admit_waiters()

    async def drain(self, timeout: float) -> bool:
        """Refuse new requests and wait until all are answered; return False after ``timeout`` seconds."""
        self._closed = True
        for line in (self._urgent, self._waiting):
            while line:
                _, turn = line.popleft()
                if not turn.done():
                    turn.set_exception(stopping_error())
        if self.calls:
            self._idle = asyncio.get_running_loop().create_future()
            try:
                async with asyncio.timeout(timeout):
                    await self._idle
            except TimeoutError:
                return False
        return True

    def _full(self) -> OverloadedError:
        return OverloadedError(
            f"this broker has {self.calls} publishes of {self.bytes} bytes in flight; retry"
        )

    def _has_room(self, size: int, *, urgent: bool) -> bool:
        calls, most = self._max_calls, self._max_bytes
        if urgent:
            calls += calls >> 3
            most += most >> 3
        return self.calls < calls and self.bytes + size <= most

    def _fits(self, size: int, *, urgent: bool) -> bool:
        # A request that exceeds the whole limit is admitted when no other is in flight.
        return not self.calls or self._has_room(size, urgent=urgent)

    def _admit_waiters(self) -> None:
        for line, urgent in ((self._urgent, True), (self._waiting, False)):
            while line:
                if not self._fits(line[0][0], urgent=urgent):
                    return
                size, turn = line.popleft()
                if not turn.done():
                    self.calls += 1
                    self.bytes += size
                    turn.set_result(None)
