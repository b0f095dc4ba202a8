"""Bounds the bytes of records that wait for their acknowledgement."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from holdfast.errors import OverloadedError


class Buffer:
    """Counts the bytes of one lane. Producers change ``used``, and call ``freed`` after lowering it.

    Half of the bytes that wait for a throttled topic do not count for other topics. So a throttled topic
    cannot use up their capacity, and the buffer still holds only about twice its capacity.

    Attributes:
        throttled_bytes: returns the bytes that wait for throttled topics other than the given one.
        borrowed: the bytes beyond ``capacity`` that count in another buffer as well.
        last_failure: why brokers acknowledge nothing, for error messages.
    """

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.used = self.borrowed = 0
        self.last_failure = ""
        self.throttled_bytes: Callable[[str], int] = lambda _: 0
        self._lender = self
        self._freed = asyncio.Event()

    def used_for(self, topic: str | None) -> int:
        """Return the bytes that count against a topic's records; for None, all bytes."""
        return self.used if topic is None else self.used - min(self.throttled_bytes(topic), self.used) // 2

    def check(self, size: int, topic: str) -> None:
        """Raise ``OverloadedError`` unless a record fits. Any record fits a buffer that is half empty."""
        if self.used + size <= self.capacity:
            return
        used = self.used_for(topic)
        if used + size > self.capacity and used > self.capacity // 2:
            raise OverloadedError(
                f"{self.used} bytes wait for acknowledgement; {size} more would exceed max_buffered_bytes="
                f"{self.capacity}: await drain() between publishes",
            )

    def borrow(self, lender: Buffer, moved: int) -> None:
        """Keep charging ``lender`` for the bytes moved from it that exceed this buffer's capacity."""
        excess = min(moved, max(0, self.used - self.capacity))
        self._lender = lender
        self.borrowed += excess
        lender.used += excess
        lender.freed()

    def freed(self) -> None:
        """Return borrowed capacity, and wake the callers that wait."""
        repaid = self.borrowed - max(0, self.used - self.capacity)
        if repaid > 0:
            self.borrowed -= repaid
            self._lender.used -= repaid
            self._lender.freed()
        self._freed.set()

    def _lacks(self, size: int, topic: str | None) -> bool:
        used = self.used_for(topic)
        # If a record does not fit, it waits while the buffer is full or holds bytes that will be sent soon.
        # `own` counts those bytes: it leaves out the bytes of other topics that are throttled.
        own = self.used - (0 if topic is None else self.throttled_bytes(topic))
        return used + size > self.capacity and (own > 0 or used >= self.capacity)

    async def wait(
        self, size: int, deadline: float, check: Callable[[], None], topic: str | None = None
    ) -> None:
        """Wait until ``size`` bytes fit, or raise ``OverloadedError``. ``check`` may raise sooner."""
        try:
            while self._lacks(size, topic):
                check()
                self._freed.clear()
                async with asyncio.timeout_at(deadline):
                    await self._freed.wait()
            check()
        except TimeoutError:
            because = f": {self.last_failure}" if self.last_failure else ""
            raise OverloadedError(f"the buffer is full, and brokers acknowledge nothing{because}") from None
