"""Moves a group, after showing what it would be delivered again and what it would skip."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from dataclasses import dataclass
from datetime import datetime

from fastapi import APIRouter, Request, Response

from holdfast import Client, Cut, PartitionLag, Record
from holdfast.common.time_window import missed_in_words
from holdfast.errors import InvalidArgumentError
from holdfast.web.pages.actions import finish
from holdfast.web.pages.forms import Fields, Form, Position, invalid
from holdfast.web.pages.rendering import attempt, page
from holdfast.web.visitors import Bus

router = APIRouter(prefix="/groups/{name}/move")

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


@router.get("")
async def preview_move(request: Request, bus: Bus, name: str, form: Form) -> Response:
    """Show the group's position and, once a target is given, the effect of the move."""
    lags = await bus.lag(name, linearizable=True)
    preview = await attempt(_preview(bus, lags, form)) if form.text("to") else None
    return page(request, "move.html", name=name, lags=lags, form=form, preview=preview)


@router.post("")
async def move(bus: Bus, name: str, form: Form) -> Response:
    """Move the group."""
    partition = form.whole("partition")
    partitions = () if partition is None else (partition,)
    await bus.seek_group(name, form["topic"] or None, _target(form), partitions=partitions)
    return finish("moved", "groups", name)


def _target(form: Fields) -> Position:
    to = form.position("to")
    if to is None:
        raise invalid("to", "enter the position from which the group should continue")
    if not form["topic"] and (isinstance(to, int) or form.text("partition")):
        raise invalid("topic", "choose one topic for an offset or a partition")
    return to


async def _preview(bus: Client, lags: list[PartitionLag], form: Fields) -> Preview:
    to, partition = _target(form), form.whole("partition")
    chosen = [lag for lag in lags if form["topic"] in ("", lag.topic) and partition in (None, lag.partition)]
    if not chosen:
        raise invalid("partition", "the group reads no such partition")
    topics = {name: await bus.topic(name) for name in dict.fromkeys(lag.topic for lag in chosen)}
    turn = asyncio.Semaphore(_AT_ONCE)
    missed: list[int] = []

    async def first_record(lag: PartitionLag, start: Position) -> Record | None:
        batches = bus.replay_batches(
            lag.topic, start=start, partitions=[lag.partition], on_missed=missed.append
        )
        async with turn, aclosing(batches):
            batch = await anext(batches, None)
        return None if batch is None else next(iter(batch))

    async def resolve(lag: PartitionLag) -> Move:
        first = topics[lag.topic].partition_info[lag.partition].start_offset
        if isinstance(to, datetime | Cut):
            record = await first_record(lag, to)
            return Move(lag, lag.end if record is None else min(record.offset, lag.end))
        if isinstance(to, int) and not first <= to <= lag.end:
            raise InvalidArgumentError(
                f"{lag.topic}/{lag.partition} has the offsets {first:,} to {lag.end:,}"
            )
        return Move(lag, first if to == "earliest" else lag.end if to == "latest" else to)

    moves = await asyncio.gather(*map(resolve, chosen))
    back = [each for each in moves if each.to < each.lag.floor][:_MAX_SAMPLES]
    # A visitor may manage a group without the right to read its records.
    samples = await asyncio.gather(*(attempt(first_record(each.lag, each.to)) for each in back))
    warning = missed_in_words(sum(missed)) if missed else ""
    return Preview(to, moves, [each for each in samples if isinstance(each, Record)], warning)
