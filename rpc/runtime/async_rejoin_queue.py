"""Runs a leader's ``RejoinQueue`` on the event loop, and tells it for which groups work waits."""

from __future__ import annotations

import asyncio
from functools import partial

from holdfast.cluster.delivery.log.waiting_work import idle_partitions
from holdfast.cluster.delivery.membership.rejoin_queue import OVERDUE_AFTER, RejoinQueue
from holdfast.errors import HoldfastError, StorageError
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.watches import Watch
from holdfast.storage.port import Store


class AsyncRejoinQueue:
    """Makes the returning members of one term wait for their turns.

    Each waiting member has a stream, so ``max_sessions`` bounds the queue.
    """

    def __init__(self, store: Store, bridge: EngineBridge) -> None:
        self._store, self._bridge = store, bridge
        self._loop = asyncio.get_running_loop()
        self._queue: RejoinQueue[asyncio.Event] = RejoinQueue()
        #: Each group in the queue that had no work at its arrival has a watch for new records.
        self._watches: dict[str, Watch] = {}
        self._next_admission: asyncio.Handle | None = None
        self._ended: HoldfastError | None = None

    async def wait_for_turn(self, group: str) -> None:
        """Wait until a member may enter its group.

        Raises:
            HoldfastError: the term has ended.
        """
        turn, is_first = asyncio.Event(), not self._queue.has_group(group)
        self._queue.add(turn, group, self._loop.time())
        try:
            if is_first:
                self._look_for_work(group)
            self._next_admission = self._next_admission or self._loop.call_soon(self._admit)
            await turn.wait()
        finally:
            self._queue.discard(turn)
            if not self._queue.has_group(group):
                self._stop_watching(group)
        if self._ended is not None:
            raise self._ended.copy()

    def end(self, error: HoldfastError) -> None:
        """Send all waiting members away with this error."""
        self._ended = error
        for turn in self._queue.take_all():
            turn.set()

    def _admit(self) -> None:
        for turn in self._queue.take_next(self._loop.time()):
            turn.set()
        self._next_admission = self._loop.call_soon(self._admit) if self._queue else None

    def _look_for_work(self, group: str) -> None:
        self._stop_watching(group)
        # A later retry needs no timer, because the member is overdue by then.
        until_us = self._bridge.stamp_us() + round(OVERDUE_AFTER * 1e6)
        try:
            with self._store.read() as reader:
                idle = idle_partitions(reader, group, until_us)
        except StorageError:
            idle = None  # The admission reads the same rows, and reports their damage.
        if idle is None:
            self._queue.note_work(group)
        else:
            watch = self._watches[group] = self._bridge.watch(idle)
            watch.on_touch = partial(self._queue.note_work, group)

    def _stop_watching(self, group: str) -> None:
        if (watch := self._watches.pop(group, None)) is not None:
            watch.close()
