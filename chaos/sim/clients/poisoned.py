"""Members of a group some of whose records kill whoever handles them."""

from __future__ import annotations

import asyncio
import random
import zlib
from collections.abc import Sequence

from holdfast.chaos.checker.handler_events import Called, Killed
from holdfast.chaos.members.handling import Item
from holdfast.chaos.sim.clients.crew import Crew, Hand
from holdfast.chaos.sim.clients.workers import IN_FLIGHT, Work, Worker
from holdfast.client.model.types import Record

#: A blocking record stops its program for this many seconds, which is longer than the ack timeout.
_BLOCKED_S = 6.5


class Risky(Work):
    """A group with records that nobody survives: given up after so many deaths."""

    group = "poisoned"
    topic, dead = "risky", "risky.dead"
    topics = {topic: 2, dead: 1}

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.semantics = "at_least_once"
        self.dead_letter = self.dead
        self.attempts = rng.choice((2, 3))
        #: One record of so many.
        self._rare = rng.choice((6, 15))

    def deadly(self, value: bytes) -> bool:
        """Does it kill?"""
        return zlib.crc32(value) % self._rare == 0


class Poisoned(Worker):
    """Dies of a record like that, with all it has in hand; until the end, when somebody has mended it."""

    work: Risky

    async def _answer(self, item: Item) -> None:
        if self.settling or item.lost or not self.work.deadly(item.record.value):
            await super()._answer(item)
            return
        await _die_of(self, item.record, max(IN_FLIGHT))


class Deadly(Crew):
    """Describes handlers with records that kill their process, or block its event loop."""

    group = "deadly"
    topic, dead = "deadly", "deadly.dead"
    topics = {topic: 2, dead: 1}
    slow = 0.2

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.semantics, self.dead_letter = "at_least_once", self.dead
        self.attempts = rng.choice((1, 1, 2))
        self.failing, self.longest, self.max_unacked = 0.0, 1.0, 50_000
        self.timeout, self.breaker, self.hooked = None, None, False
        self.rare = rng.choice((15, 40))
        self.blocks = rng.random() < 0.25

    def draw_leases(self, rng: random.Random) -> None:
        """Draw no ``max_lease``, under which the checker could not count the crashes of a search."""


class Victim(Hand):
    """Dies of a deadly record or stands still in its call, until the end of the storm."""

    lifetime = (4.0, 12.0)
    work: Deadly

    async def _work_on(self, records: Sequence[Record], note: Called) -> None:
        deadly = next((each for each in records if zlib.crc32(each.value) % self.work.rare == 0), None)
        if deadly is not None and not self.settling:
            if not self.work.blocks:
                await _die_of(self, deadly, self.work.concurrency * (self.work.batch or 1))
            self._freeze(self.life, _BLOCKED_S)
        await super()._work_on(records, note)


async def _die_of(worker: Worker, record: Record, at_once: int) -> None:
    spot = record.topic, record.partition, record.offset
    worker.history.add(Killed(worker.name, worker.work.group, spot, worker.now, at_once))
    worker.kill_soon()
    await asyncio.Event().wait()
