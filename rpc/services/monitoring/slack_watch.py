"""Tells what a vacuum would free, without letting a slow disk hold up the caller."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress

from holdfast.errors import ClosedError, UnavailableError

#: An estimate reads from the disk, so callers share one for this many seconds.
_KEPT_S = 60.0
#: The caller that starts an estimate waits this long for it. Meanwhile, others get the previous one.
_PATIENCE_S = 1.0


class SlackWatch:
    """Runs ``Store.estimate_slack`` in a thread, and only when somebody asks; event loop only."""

    def __init__(self, estimate: Callable[[], int], now: Callable[[], float]) -> None:
        self._estimate, self._now = estimate, now
        self._bytes, self._began = 0, -math.inf
        self._running: asyncio.Future[None] | None = None

    async def read(self) -> int:
        """Return the latest estimate in bytes, or 0 before the first one."""
        if (self._running is None or self._running.done()) and self._now() - self._began >= _KEPT_S:
            self._began = self._now()
            self._running = asyncio.get_running_loop().run_in_executor(None, self._renew)
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.shield(self._running), _PATIENCE_S)
        return self._bytes

    def _renew(self) -> None:
        with suppress(ClosedError, UnavailableError):  # The broker is ending.
            self._bytes = self._estimate()
