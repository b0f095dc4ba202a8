"""Rewrites keys of a compacted topic, reads it and compacts it; the simulator and a drill both run this."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Literal

from holdfast.chaos.checker.compaction_events import CompactedLag, CompactedRead, Keyed, ValueWritten
from holdfast.chaos.checker.history import History
from holdfast.client.client import Client
from holdfast.client.model.groups import GroupDefinition
from holdfast.client.model.types import Record
from holdfast.errors import HoldfastError

#: The compacted topic, and its twin, which shares every log entry with it and keeps all records.
TOPIC, TWIN = "latest", "latest.twin"
COMPACT_AFTER_MS, TOMBSTONE_TTL_MS = 300, 1_500
_GROUP = "latest.readers"
#: Some keys are rewritten all the time, and others seldom, so that their tombstones expire.
_KEYS = [f"key-{number}" for number in range(24)]
_WEIGHTS = [1 / (1 + number) ** 1.5 for number in range(24)]
_ORDERINGS: tuple[Literal["key", "none", "partition"], ...] = ("key", "none", "partition")
_FINISH_S = 30.0


def keyed(record: Record) -> Keyed:
    """Describe a record for the checker."""
    return Keyed(record.offset, (record.key or b"").decode(), record.value.decode(), record.append_time_us)


class CompactedTopic:
    """Notes in a history what it writes and reads. A call that fails is left to the next one of its kind.

    Args:
        now_us: gives the true time, in microseconds since the Unix epoch.
        stopping: tells whether the faults are over and the program is to end.
        pause_s: the mean pause between two transactions.
    """

    def __init__(
        self,
        bus: Client,
        history: History,
        rng: random.Random,
        now_us: Callable[[], int],
        stopping: Callable[[], bool],
        pause_s: float,
    ) -> None:
        self._bus, self._history, self._rng = bus, history, rng
        self._now_us, self._stopping, self._pause_s = now_us, stopping, pause_s
        self._acknowledged_end = 0
        #: The start of the latest pass that has ended, and the end of the acknowledged records at that start.
        self._compacted = 0, 0

    async def run(self) -> None:
        """Work until the program is to stop. Then compact, read once more, and let the group finish."""
        while not await self._create():
            await asyncio.sleep(0.2)
        delivered = CompactedRead("the group", [], 0, self._now_us(), 0)
        self._history.add(delivered)
        member = asyncio.create_task(self._consume(delivered))
        try:
            await asyncio.gather(self._write(), self._look())
            await asyncio.sleep(COMPACT_AFTER_MS / 1000 + 0.2)
            await self._compact()
            await self._replay()
            await self._await_group(delivered)
        finally:
            member.cancel()
            await asyncio.gather(member, return_exceptions=True)

    async def _create(self) -> bool:
        try:
            await self._bus.create_topic(TWIN, partitions=1, if_not_exists=True)
            await self._bus.create_topic(
                TOPIC,
                partitions=1,
                compact_after_ms=COMPACT_AFTER_MS,
                tombstone_ttl_ms=TOMBSTONE_TTL_MS,
                if_not_exists=True,
            )
        except HoldfastError:
            return False
        return True

    async def _write(self) -> None:
        rng, numbers = self._rng, count()
        while not self._stopping():
            keys = rng.choices(_KEYS, _WEIGHTS, k=rng.randint(1, 6))
            records = [(key, "" if rng.random() < 0.25 else f"value-{next(numbers)}") for key in keys]
            if rng.random() < 0.1:
                records.append(("", f"value-{next(numbers)}"))
            with suppress(HoldfastError):
                async with self._bus.transaction() as transaction:
                    for topic in TOPIC, TWIN:
                        for key, value in records:
                            transaction.publish(topic, value.encode(), key or None)
                self._acknowledged_end = transaction.result.acks[-1].offset + 1
                self._history.events.extend(ValueWritten(value) for _, value in records if value)
            await asyncio.sleep(rng.uniform(0, 2 * self._pause_s))

    async def _look(self) -> None:
        while not self._stopping():
            await asyncio.sleep(self._rng.uniform(0.1, 0.6))
            if self._rng.random() < 0.7:
                await self._compact()
            await self._replay()

    async def _compact(self) -> None:
        began = self._now_us(), self._acknowledged_end
        with suppress(HoldfastError):
            await self._bus.compact_topic(TOPIC, timeout=5)
            self._compacted = began

    async def _replay(self) -> None:
        with suppress(HoldfastError):
            began_us, end = self._now_us(), await self._end()
            records = [keyed(each) async for each in self._bus.replay(TOPIC, end=end, linearizable=True)]
            self._history.add(
                CompactedRead("a replay", records, end, began_us, self._now_us(), *self._compacted)
            )

    async def _end(self) -> int:
        return (await self._bus.topic(TOPIC)).partition_info[0].end_offset

    async def _consume(self, delivered: CompactedRead) -> None:
        """Consume slowly and with failures, so that records are removed while they wait."""
        ordering = self._rng.choice(_ORDERINGS)
        definition = GroupDefinition(topics=[TOPIC], start="earliest", ordering=ordering)
        await asyncio.sleep(self._rng.uniform(0, 2))
        while True:
            with suppress(HoldfastError):
                async with self._bus.join(_GROUP, definition, max_in_flight=8, give_up_after=None) as member:
                    async for record in member:
                        delivered.records.append(keyed(record))
                        if self._stopping() or self._rng.random() < 0.95:
                            record.ack()
                        else:
                            record.park(self._rng.uniform(0.1, 1.5))
            await asyncio.sleep(0.2)

    async def _await_group(self, delivered: CompactedRead) -> None:
        deadline_us, lag = self._now_us() + int(_FINISH_S * 1e6), None
        while lag != 0 and self._now_us() < deadline_us:
            await asyncio.sleep(0.2)
            with suppress(HoldfastError):
                for found in await self._bus.lag(_GROUP):
                    lag, delivered.end, delivered.ended_us = found.records, found.floor, self._now_us()
        if lag is not None:
            self._history.add(CompactedLag(lag))
