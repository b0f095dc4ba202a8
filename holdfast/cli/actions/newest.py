"""Finds the newest records of a topic, across all its partitions."""

from __future__ import annotations

import heapq
import sys
from collections.abc import Callable
from contextlib import aclosing

import holdfast


class Newest:
    """Holds the newest records there are up to now, then hands out all that come, as they come.

    Args:
        count: how many.
        write: takes the records: the held ones in the order in which they were appended.
    """

    def __init__(self, count: int, write: Callable[[holdfast.Record], object]) -> None:
        self._count = count
        self._write = write
        self._held: list[tuple[tuple[int, int, int], holdfast.Record]] = []
        self._live = False

    def take(self, record: holdfast.Record) -> None:
        """Keep a record if it is among the newest, or print it if the replay has caught up."""
        if self._live:
            self._write(record)
            return
        item = ((record.append_time_us, record.partition, record.offset), record)
        if len(self._held) < self._count:
            heapq.heappush(self._held, item)
        else:
            heapq.heappushpop(self._held, item)

    def caught_up(self) -> None:
        """Print the kept records, and from now on print each record at once."""
        self._live = True
        for _, record in sorted(self._held):
            self._write(record)
        self._held.clear()


async def print_newest(
    bus: holdfast.Client,
    topic: str,
    count: int,
    write: Callable[[holdfast.Record], object],
    *,
    partitions: tuple[int, ...],
    follow: bool,
    linearizable: bool,
    key: bytes | None = None,
    where: str | None = None,
    skip_redriven: bool = False,
) -> None:
    """Write the newest ``count`` records of these partitions together; none are named: of all.

    With a filter, the whole topic is read, because the newest matches can lie anywhere.
    """
    info = (await bus.topic(topic)).partition_info
    read = {part.partition for part in info} if not partitions else set(partitions)
    newest = Newest(count, write)
    is_filtered = key is not None or where is not None or skip_redriven

    def caught_up() -> None:
        newest.caught_up()
        sys.stdout.flush()

    batches = bus.replay_batches(
        topic,
        start={
            part.partition: max(
                part.start_offset,
                0 if is_filtered else part.end_offset - part.removed - count,
            )
            for part in info
            if part.partition in read
        },
        where=where,
        skip_redriven=skip_redriven,
        partitions=partitions,
        follow=follow,
        linearizable=linearizable,
        on_caught_up=caught_up,
    )
    async with aclosing(batches):
        async for batch in batches:
            for record in batch.records():
                if key in (None, record.key):
                    newest.take(record)
            if follow:
                sys.stdout.flush()
    caught_up()
