"""Limits how many of a client's tasks do the same thing at once."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress


class Throttle:
    """Lets ``at_once`` tasks work at a time, in the order in which they came.

    Args:
        renews: a task's patience begins again if other tasks have succeeded while it waited.
    """

    def __init__(self, at_once: int, *, renews: bool = False) -> None:
        self._slots = asyncio.Semaphore(at_once)
        self._renews = renews
        self._successes = 0

    @asynccontextmanager
    async def slot(self, patience: float) -> AsyncIterator[None]:
        """Wait for a free slot, and go on without one after ``patience`` seconds."""
        async with AsyncExitStack() as stack:
            while True:
                successes = self._successes
                with suppress(TimeoutError):
                    async with asyncio.timeout(patience):
                        await stack.enter_async_context(self._slots)
                        break
                if not self._renews or successes == self._successes:
                    break
            yield
            self._successes += 1
