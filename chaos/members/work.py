"""One process: a member of every group."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Sequence
from pathlib import Path

import holdfast
from holdfast.chaos.checker.delivery_events import Spot
from holdfast.chaos.members import rules
from holdfast.chaos.members.handling import Handling, Item
from holdfast.chaos.members.journal import Journal
from holdfast.chaos.members.notes import MemberNotes
from holdfast.client.consuming.membership import Membership
from holdfast.client.model.events import SubscriptionEvent
from holdfast.client.model.types import Record


async def work(endpoints: Sequence[str], client: str, directory: Path) -> None:
    """Until SIGTERM; then handlers come to their end, and the groups are left.

    Args:
        client: the name of the program; each of its lives keeps a journal of its own in ``directory``.
    """
    loop = asyncio.get_running_loop()
    stopped = asyncio.Event()
    loop.add_signal_handler(signal.SIGTERM, stopped.set)
    journal = Journal(journal_of(directory, client, os.getpid()))
    async with holdfast.connect(endpoints, name=client, delivery_timeout=60.0) as bus:
        desks = [Desk(bus, journal, client, group) for group in rules.GROUPS]
        working = [loop.create_task(desk.run()) for desk in desks]
        stopping = loop.create_task(stopped.wait())
        done, _ = await asyncio.wait([*working, stopping], return_when=asyncio.FIRST_COMPLETED)
        for task in done - {stopping}:
            task.result()  # raises: a membership ends by itself only when it fails
        await asyncio.gather(*[desk.leave() for desk in desks])
        await asyncio.gather(*working)
    journal.close()


def journal_of(directory: Path, client: str, pid: int) -> Path:
    """Where a life of a program keeps its journal."""
    return directory / f"{client}.{pid}.jsonl"


class Desk:
    """The membership of one group."""

    def __init__(self, bus: holdfast.Client, journal: Journal, client: str, group: rules.Group) -> None:
        self._group = group
        #: What it has parked or given back.
        self._rested: set[Spot] = set()
        self._now = asyncio.get_running_loop().time
        self._handling = Handling(
            in_order=group.ordering == "partition", concurrency=group.concurrency, handle=self._handle
        )
        self._member: Membership = bus.join(
            group.name,
            group.definition,
            max_in_flight=group.max_in_flight,
            concurrency=group.concurrency,
            member_id=client if group.static else None,
            static_grace=rules.GRACE if group.static else None,
            give_up_after=None,
            on_event=self._on_event,
        )
        self._notes = MemberNotes(journal, client, os.getpid(), self._member, self._now, self._handling.lose)

    async def run(self) -> None:
        """Take what comes as it comes."""
        try:
            async for record in self._member:
                self._handling.received(Item(record, self._notes, self._now()))
        finally:
            self._notes.over(known=True)

    async def leave(self) -> None:
        """In good order: handlers come to their end, what waits is given back."""
        self._member.pause()
        await self._handling.end(lambda item: self._member.release(item.record))
        self._notes.over(known=True, orderly=True)
        await self._member.close()

    def _on_event(self, event: SubscriptionEvent) -> None:
        self._notes.on_event(event)

    async def _handle(self, item: Item) -> None:
        record, notes, member = item.record, item.notes, self._member
        notes.handed(record, item.session, item.received, item.fence)
        value, rested = record.value.decode(), item.spot in self._rested
        fate = rules.fate(self._group, value, record.attempt, mended=record.redriven, rested=rested)
        if fate.extends:
            member.extend(record, fate.extends)
        await asyncio.sleep(fate.takes)
        if item.lost:
            return
        self._handling.forget(item)
        if fate.verdict in ("park", "release"):
            self._rested.add(item.spot)
        notes.told(record, fate.verdict, fate.delay)
        self._say(record, fate)

    def _say(self, record: Record, fate: rules.Fate) -> None:
        member = self._member
        if fate.verdict == "ack":
            member.ack(record)
        elif fate.verdict == "nack":
            member.nack(record, fate.delay, fate.error)
        elif fate.verdict == "park":
            member.park(record, fate.delay)
        elif fate.verdict == "reject":
            member.reject(record, fate.error)
        else:
            member.release(record)
