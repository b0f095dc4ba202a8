"""Lets the handlers of a process prune one after another.

Each pruning opens a connection outside the program's pool, and all handlers are due at the same time.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

#: After this many seconds, a pruning begins without its turn, because the one before it may hang for ever.
_PATIENCE = 20.0
_POLL_SECONDS = 0.05
_turn = threading.Lock()


@contextmanager
def pruning_turn() -> Iterator[None]:
    """Wait in a thread until no other handler prunes."""
    with _releasing(_turn.acquire(timeout=_PATIENCE)):
        yield


@asynccontextmanager
async def async_pruning_turn() -> AsyncIterator[None]:
    """Wait in a task until no other handler prunes."""
    now = asyncio.get_running_loop().time
    deadline = now() + _PATIENCE
    while not (has_turn := _turn.acquire(blocking=False)) and now() < deadline:
        await asyncio.sleep(_POLL_SECONDS)
    with _releasing(has_turn):
        yield


@contextmanager
def _releasing(has_turn: bool) -> Iterator[None]:
    try:
        yield
    finally:
        if has_turn:
            _turn.release()
