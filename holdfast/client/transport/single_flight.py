"""Shares one request among the callers who ask the same question at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

#: An answer that is at most this many seconds old is used again, instead of sending a new request.
FRESH_SECONDS = 0.25


class SharedLook:
    """Asks once for all subscriptions of a client whether there is a newer leader.

    Each of them asks when the program has stood still: a hundred must not ask every broker a hundred times.

    Args:
        look: tells whether there is a leader of a later term than a given one.
    """

    def __init__(self, look: Callable[[int], Awaitable[bool]]) -> None:
        self._look = look
        self._term: int | None = None
        self._began = 0.0
        self._task: asyncio.Task[bool] | None = None

    async def shared(self, term: int) -> bool:
        """Return the answer of a running or recent request. Without one, make a new request."""
        now = asyncio.get_running_loop().time()
        task = self._task
        stale = task is not None and task.done() and now - self._began >= FRESH_SECONDS
        if task is None or stale or self._term != term:
            task = self._task = asyncio.ensure_future(self._ask(term))
            self._term, self._began = term, now
        # If one caller is cancelled, the others still need the answer.
        return await asyncio.shield(task)

    async def close(self) -> None:
        """End the look that is under way."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _ask(self, term: int) -> bool:
        return await self._look(term)
