"""Records in the hands of one member: what is handled now, what waits for another, what was taken away."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from holdfast.chaos.checker.delivery_events import Spot
from holdfast.chaos.members.notes import MemberNotes
from holdfast.client.model.types import Record

QueueId = tuple[object, ...]


class Item:
    """A record that is here, and what was true as it came."""

    def __init__(self, record: Record, notes: MemberNotes, received: float) -> None:
        self.record = record
        self.notes = notes
        self.spot: Spot = (record.topic, record.partition, record.offset)
        self.session = notes.session
        self.received = received
        self.fence = notes.fence(self.spot)
        #: It was taken away.
        self.lost = False


class Handling:
    """Takes records as they come and has so many handled at once; in order, one of each partition.

    Args:
        in_order: the group is ordered by partition. (Of keys the brokers see to it.)
        concurrency: handlers at once.
        handle: handles one record.
    """

    def __init__(
        self, *, in_order: bool, concurrency: int, handle: Callable[[Item], Coroutine[Any, Any, None]]
    ) -> None:
        self._in_order = in_order
        self._handle = handle
        self._room = asyncio.Semaphore(concurrency)
        # Handlers under way, by the age of their tasks; what waits for one; and all of it, by record.
        self._running: dict[asyncio.Task[None], None] = {}
        self._queues: dict[QueueId, deque[Item]] = {}
        self._items: dict[Spot, Item] = {}

    def received(self, item: Item) -> None:
        """A record came."""
        self._items[item.spot] = item
        queue: QueueId = item.spot[:2] if self._in_order else item.spot
        waiting = self._queues.get(queue)
        if waiting is not None:
            waiting.append(item)
            return
        self._queues[queue] = waiting = deque([item])
        self.start(self._work_off(queue, waiting))

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Something that has to come to its end before the member leaves."""
        task = asyncio.get_running_loop().create_task(work)
        self._running[task] = None
        task.add_done_callback(self._running.pop)

    def has(self, item: Item) -> bool:
        """Tell whether this delivery of a record is neither settled nor taken away."""
        return self._items.get(item.spot) is item

    def forget(self, item: Item) -> None:
        """It has been said what became of it."""
        self._items.pop(item.spot, None)

    def lose(self, spot: Spot) -> None:
        """It was taken away."""
        item = self._items.pop(spot, None)
        if item is not None:
            item.lost = True

    async def end(self, give_back: Callable[[Item], object]) -> None:
        """Give back what waits, and wait for what runs."""
        for waiting in self._queues.values():
            for item in waiting:
                give_back(item)
            waiting.clear()
        while self._running:
            await asyncio.wait(list(self._running))

    async def _work_off(self, queue: QueueId, waiting: deque[Item]) -> None:
        while waiting:
            async with self._room:
                # None, when what waited was given back.
                item = waiting.popleft() if waiting else None
                if item is not None and not item.lost:
                    await self._handle(item)
        del self._queues[queue]
