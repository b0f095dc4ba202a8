"""Gives back the space of log entries that retention, deletion or rewrites have left partly unused."""

from __future__ import annotations

import math

from holdfast.cluster.compaction.measuring import Measuring, next_unmeasured
from holdfast.cluster.compaction.reclaiming import Reclaiming
from holdfast.rpc.features.compaction.engine import Compactor
from holdfast.rpc.runtime.node import Node
from holdfast.storage import waste
from holdfast.storage.damage import DamagedRowError

#: One run frees or skips at most this many entries. The next run continues after them.
_MAX_ENTRIES = 100_000
#: A log entry is not moved if its batches will expire soon. It is examined again after this many seconds.
_SEARCH_AGAIN_S = 60.0


class Reclaimer:
    """Remembers, between the runs of the job, where each pass over the log entries goes on.

    An entry that no broker can repair is skipped, so that it does not keep later ones from being freed.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._measure_from = 0
        #: This holds the index at which the next pass begins, for urgent passes (True) and for ordinary
        #: passes (False).
        self._reclaim_from = {False: 0, True: 0}
        self._waiting: set[int] = set()
        self._waiting_since = -math.inf

    async def run(self) -> None:
        """Measure old entries and free the sparse ones. If the disks are still full then, free others too.

        Raises:
            HoldfastError: this node does not lead any more, an operation failed, or an entry is damaged.
        """
        node = self._node
        await self._measure()
        if (now := node.clock.monotonic()) >= self._waiting_since + _SEARCH_AGAIN_S:
            self._waiting, self._waiting_since = set(), now
        with node.store.read() as reader:
            has_waste = next(waste.scan(reader), None) is not None
        if has_waste:
            await self._reclaim(urgent=False)
        if self._is_full():
            await self._reclaim(urgent=True)

    def _is_full(self) -> bool:
        return not self._node.engine.status().has_room

    async def _measure(self) -> None:
        with self._node.store.read() as reader:
            if next_unmeasured(reader, self._measure_from) is None:
                return
        work = Measuring(self._measure_from)
        try:
            await self._node[Compactor].run(work)
        except DamagedRowError:
            self._measure_from = work.next_index + 1
            raise

    async def _reclaim(self, *, urgent: bool) -> None:
        compactor = self._node[Compactor]
        waiting = None if urgent else self._waiting
        work = Reclaiming(
            compactor.now_us(), self._reclaim_from[urgent], _MAX_ENTRIES, urgent=urgent, waiting=waiting
        )
        try:
            await compactor.run(work)
        finally:
            self._reclaim_from[urgent] = work.next_index
