"""Keeps the iterations of the event loop short while many streams have work.

A publish, a status call and a member's return each need several iterations. If hundreds of members fetched
their backlogs in every iteration, those calls would take seconds, and clients would take the leader for
unreachable.
"""

from __future__ import annotations

import asyncio
from collections import deque


class FetchBudget:
    """Gives out a number of turns to fetch in each iteration, in the order of asking."""

    def __init__(self, turns: int) -> None:
        self._turns = self._left = turns
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[tuple[float, asyncio.Future[None]]] = deque()

    @property
    def longest_wait(self) -> float:
        """Return the seconds for which the next in line has waited, or 0."""
        return self._loop.time() - self._waiting[0][0] if self._waiting else 0.0

    def take(self) -> bool:
        """Take a turn if one is left. Otherwise return False; the caller must then ``wait`` at once."""
        if not self._left:
            return False
        self._left -= 1
        if not self._left:
            # Only the last turn plans the renewal, so that a quiet broker runs hardly any extra iteration.
            self._loop.call_soon(self._renew)
        return True

    async def wait(self) -> None:
        """Wait for a turn, and take it."""
        turn = self._loop.create_future()
        self._waiting.append((self._loop.time(), turn))
        await turn

    def let_next_pass(self) -> bool:
        """Give the next in line a turn that does not count. Return False if nobody waits."""
        while self._waiting:
            _, turn = self._waiting.popleft()
            if not turn.cancelled():
                turn.set_result(None)
                return True
        return False

    def _renew(self) -> None:
        self._left = self._turns
        while self._left and self.let_next_pass():
            self.take()
