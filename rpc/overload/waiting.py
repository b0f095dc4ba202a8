"""Holds what the guards that delay requests share: a rate, and a bounded waiting room."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from holdfast.common.leader_change import stopping_error


class Rate:
    """Spaces work in time. Each piece costs seconds, and ``free_at`` is when all pieces are paid for."""

    __slots__ = ("free_at",)

    def __init__(self) -> None:
        self.free_at = 0.0

    def used(self, now: float) -> float:
        """Return the seconds that earlier pieces have reserved beyond ``now``."""
        return max(0.0, self.free_at - now)

    def take(self, seconds: float, now: float) -> float:
        """Reserve seconds for a piece, and return how long that piece has to wait for its turn."""
        wait = self.used(now)
        self.free_at = now + wait + seconds
        return wait


class WaitingRoom:
    """Bounds the calls and bytes that a guard holds back, so that they cannot fill the node's admission."""

    def __init__(self, max_calls: int, max_bytes: int) -> None:
        self._max_calls = max_calls
        self._max_bytes = max_bytes
        self._calls = self._bytes = 0
        self._closed = asyncio.Event()

    def close(self) -> None:
        """End all waits, because the broker stops."""
        self._closed.set()

    def fits(self, size: int) -> bool:
        """Tell whether a request may wait. A request that is larger than the room may wait alone."""
        return self._calls < self._max_calls and (not self._calls or self._bytes + size <= self._max_bytes)

    @contextmanager
    def hold(self, size: int) -> Iterator[None]:
        """Count a request while it waits."""
        self._calls += 1
        self._bytes += size
        try:
            yield
        finally:
            self._calls -= 1
            self._bytes -= size

    async def sleep(self, seconds: float) -> None:
        """Wait for this many seconds.

        Raises:
            UnavailableError: the broker is stopping.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._closed.wait()
        self.check_open()

    def check_open(self) -> None:
        """Raise ``UnavailableError`` if the broker is stopping."""
        if self._closed.is_set():
            raise stopping_error()
