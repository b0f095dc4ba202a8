"""Lets new records into the log: past quotas, backlog limits and load shedding."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from holdfast.priorities import Priority
from holdfast.rpc.overload.backlog import Backlogs
from holdfast.rpc.overload.load_shedding import LoadShedder, Usage
from holdfast.rpc.overload.quotas import Quotas
from holdfast.storage.topics import TopicRow


class PublishGate:
    """Applies the same limits to publishes and to transactions that only publish.

    Args:
        backlogs: None: no topic waits for its consumers.
        quotas: None: callers have none.
    """

    def __init__(
        self, shedder: LoadShedder, backlogs: Backlogs | None = None, quotas: Quotas | None = None
    ) -> None:
        self.quotas = quotas
        self._shedder = shedder
        self._backlogs = backlogs

    def close(self) -> None:
        """End all waits: the broker stops."""
        if self._backlogs is not None:
            self._backlogs.close()
        if self.quotas is not None:
            self.quotas.close()
        self._shedder.close()

    async def enter(
        self,
        parts: Sequence[tuple[TopicRow, int]],
        priority: Priority,
        timeout: float,
        *,
        refuse: bool,
        own: Usage | None = None,
    ) -> int:
        """Let a request in, which takes a ``leave``; return the pause to ask its caller for, in milliseconds.

        Args:
            parts: its topics, each with its bytes.
            timeout: seconds for which it may be held up, for whatever reasons.
            refuse: its caller understands refusals.
            own: what its stream has on its way into the log.

        Raises:
            OverloadedError: it may not go on; nothing was done, and no quota used.
            UnavailableError: the broker is stopping.
        """
        now = asyncio.get_running_loop().time
        until = now() + timeout
        quotas = self.quotas if self.quotas is not None and self.quotas.exist else None
        pause_ms = total = 0
        if quotas is not None:
            named = [(topic.name, size) for topic, size in parts]
            pause_ms = await quotas.admit(named, priority, timeout, refuse=refuse)
        try:
            for topic, size in parts:
                total += size
                if topic.backlog and self._backlogs is not None:
                    asked = await self._backlogs.admit(topic, size, until - now(), takes_refusals=refuse)
                    pause_ms = max(pause_ms, asked)
            if not self._shedder.enter(total, priority, own):
                await self._shedder.wait(total, priority, until - now(), refuse=refuse, own=own)
        except BaseException:
            if quotas is not None:
                quotas.give_back(named)
            raise
        return pause_ms

    def add_backlog(self, topic: TopicRow, records: int) -> None:
        """Count records that were let in towards their topic's backlog, before they are stored."""
        if topic.backlog and self._backlogs is not None:
            self._backlogs.add(topic, records)

    def leave(self, size: int, priority: Priority, own: Usage | None = None) -> None:
        """Free the room of a request that has ended; ``size`` is that of all its parts."""
        self._shedder.leave(size, priority, own)
