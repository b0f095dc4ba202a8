"""Works out what a group would receive again, and what it would skip, if it were moved."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from holdfast import Batch, Client, Cut, PartitionLag, Record
from holdfast.common.time_window import missed_in_words
from holdfast.errors import HoldfastError, InvalidArgumentError, StorageError

Position = Literal["earliest", "latest"] | int | datetime | Cut

_AT_ONCE = 8
_MAX_SAMPLES = 8


@dataclass(frozen=True, slots=True)
class Move:
    """Describes the move in one partition."""

    lag: PartitionLag
    to: int

    @property
    def again(self) -> int:
        """Return how many settled records come again; for a move forward, how many at most."""
        after = self.lag.end - self.to
        if self.to <= self.lag.floor:
            return max(0, after - self.lag.records)
        return min(after, max(0, self.lag.end - self.lag.floor - self.lag.records))

    @property
    def skipped(self) -> int:
        """Return how many unsettled records are skipped at most."""
        return min(self.lag.records, max(0, self.to - self.lag.floor))


@dataclass(frozen=True, slots=True)
class Preview:
    """Describes a whole move. ``to`` is fixed, so that "-15m" means the same when the person confirms."""

    to: Position
    moves: list[Move]
    samples: list[Record]
    warning: str


async def first_offset(batches: AsyncGenerator[Batch, None], end: int) -> int:
    """Return where a replay of one partition begins, even in a gap of the archive; ``end`` if it is empty."""
    try:
        async with aclosing(batches):
            batch = await anext(batches, None)
    except StorageError as error:
        # Only the error for a gap in the archive has both keys. Raise any other error, because other damage
        # might be repaired, and the group would then get the damaged records after all.
        if not error.metadata.keys() >= {"topic", "next_offset"}:
            raise
        return int(error.metadata["offset"])
    return end if batch is None else batch.first_offset


async def preview_seek(bus: Client, chosen: Sequence[PartitionLag], to: Position) -> Preview:
    """Return the effect of moving a group in the chosen partitions. Nothing is changed.

    Raises:
        InvalidArgumentError: a partition does not have the offset.
    """
    topics = {name: await bus.topic(name) for name in dict.fromkeys(lag.topic for lag in chosen)}
    turn = asyncio.Semaphore(_AT_ONCE)
    missed: list[int] = []

    def replay(lag: PartitionLag, start: Position) -> AsyncGenerator[Batch, None]:
        return bus.replay_batches(lag.topic, start=start, partitions=[lag.partition], on_missed=missed.append)

    async def resolve(lag: PartitionLag) -> Move:
        first = topics[lag.topic].partition_info[lag.partition].start_offset
        if isinstance(to, datetime | Cut):
            async with turn:
                return Move(lag, min(await first_offset(replay(lag, to), lag.end), lag.end))
        if isinstance(to, int) and not first <= to <= lag.end:
            raise InvalidArgumentError(
                f"{lag.topic}/{lag.partition} has the offsets {first:,} to {lag.end:,}"
            )
        return Move(lag, first if to == "earliest" else lag.end if to == "latest" else to)

    async def sample(move: Move) -> Record | None:
        try:
            async with turn, aclosing(replay(move.lag, move.to)) as batches:
                return next(iter(await anext(batches, ())), None)
        except HoldfastError:
            # Show no sample, because a caller can have the right to manage a group but not to read it.
            return None

    moves = await asyncio.gather(*map(resolve, chosen))
    back = [each for each in moves if each.to < each.lag.floor][:_MAX_SAMPLES]
    samples = await asyncio.gather(*map(sample, back))
    warning = missed_in_words(sum(missed)) if missed else ""
    return Preview(to, moves, [each for each in samples if isinstance(each, Record)], warning)
