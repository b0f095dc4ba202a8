"""A group that somebody looks after: redefined, sought, restored and redriven while its members work."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

import grpc

from holdfast.chaos.checker.delivery_events import LagRead, Restored, Sought
from holdfast.chaos.checker.history import History, Outcome
from holdfast.chaos.members.handling import Item
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.clients.workers import Work, Worker
from holdfast.chaos.sim.services import Front
from holdfast.client.calls.dead_letter_requests import DeadLetterFilter
from holdfast.client.client import Client
from holdfast.client.model.groups import GroupDefinition
from holdfast.client.transport.failures import is_uncertain
from holdfast.errors import GroupConflictError, HoldfastError
from holdfast.v1 import groups_pb2
from holdfast.v1.methods import Groups

#: Seconds one node may take to say how far the group is behind.
_LAG_TIMEOUT = 0.5


class Desk(Work):
    """A group with an operator: what is parked for good is not lost."""

    group = "desk"
    topic, dead = "letters", "letters.dead"
    topics = {topic: 2, dead: 1}

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self._rng = rng
        self.semantics = "at_least_once"
        self.attempts = rng.choice((2, 3, 8)) if self.dead_letter else 0
        self.failing = rng.choice((0.1, 0.3))
        #: Positions are set by hand, too: less can be judged then.
        self.sought = rng.random() < 0.4

    def lengthen_loads(self) -> None:
        """Gather enough retries for a load of several steps, into which the operator's actions can fall."""
        self.failing = 0.6
        if self.ordering == "partition":
            self.ordering = "none"

    def asked(self) -> GroupDefinition:
        """As members state it: what an operator redefines is no business of theirs."""
        return GroupDefinition(topics=[self.topic], semantics=self.semantics, ordering=self.ordering)

    def change(self) -> None:
        """What may be redefined becomes something else."""
        rng = self._rng
        self.attempts = rng.choice((2, 3, 8)) if self.dead_letter else 0
        self.initial_ms = rng.choice((100, 500, 1_500))
        self.jitter_permille = rng.choice((0, 100, 500))
        self.max_unacked = rng.choice((3, 20, 50_000))


class Clerk(Worker):
    """A member of the group; parks some records until somebody restores them."""

    work: Desk

    async def _create(self, bus: Client) -> bool:
        if not await super()._create(bus):
            return False
        try:
            await bus.create_group(self.work.group, self.work.definition())
        except GroupConflictError:
            return True  # it is there, and was redefined
        except HoldfastError:
            return False
        return True

    def _fail(self, item: Item) -> None:
        if self.rng.random() < 0.7:
            super()._fail(item)
            return
        item.notes.told(item.record, "park")
        self._member_now.park(item.record, error="until somebody looks")


class Operator(Actor):
    """Does all that can be done to a group by hand; in the end, nothing but let go of what is parked."""

    def __init__(self, front: Front, history: History, name: str, work: Desk) -> None:
        super().__init__(front, history, name)
        self.work = work
        self._settling = False
        #: Something is under way that moves the group: it may last through changes of leader.
        self.busy = False
        #: Where partitions end, as last heard.
        self._ends: dict[int, int] = {}

    def settle(self) -> None:
        """From now on nothing is to stay parked, and nothing else is done."""
        self._settling = True

    async def live(self) -> None:
        rng = self.rng
        async with self.client() as bus:
            actions: list[tuple[float, Callable[[Client], Awaitable[None]]]] = [
                (1, self._redefine),
                (1 if self.work.sought else 0, self._seek),
                (2, self._restore),
                (3, self._redrive),
                (1, self._discard),
                (3, self._lag),
            ]
            weights = [weight for weight, _ in actions]
            while not self.stopping:
                await self.pause(0.1, 0.7)
                action = rng.choices(actions, weights)[0][1]
                if self.front.is_loading(self.work.group):
                    action = rng.choice((self._restore, self._seek if self.work.sought else self._restore))
                self.busy = not self._settling
                try:
                    await (action(bus) if self.busy else self._release(bus))
                except HoldfastError:
                    continue  # of what had to be noted the outcome is
                finally:
                    self.busy = False

    # -- what is done --------------------------------------------------------------------------

    async def _redefine(self, bus: Client) -> None:
        self.work.change()
        self.history.add(self.work.defined(self.now))
        await bus.put_group(self.work.group, self.work.definition())

    async def _seek(self, bus: Client) -> None:
        if not self._ends:
            await self._lag(bus)
            return
        partition = self.rng.choice(sorted(self._ends))
        to = self.rng.randint(max(0, self._ends[partition] - 15), self._ends[partition])
        note = Sought(self.name, self.work.group, self.work.topic, partition, self.now, to)
        await self._noted([note], bus.seek_group(self.work.group, self.work.topic, {partition: to}))

    async def _restore(self, bus: Client) -> None:
        """Some of what is parked, or all; now and then it is given up instead."""
        rng, group = self.rng, self.work.group
        discard = rng.random() < 0.2
        parked = await bus.retries(group, parked=True)
        if not parked:
            return
        if rng.random() < 0.5:
            notes = self._all(discard=discard)
            await self._noted(notes, bus.restore_parked(group, discard=discard))
            return
        some = rng.sample(parked, rng.randint(1, len(parked)))
        notes = [
            Restored(self.name, group, each.topic, each.partition, self.now, each.offset, discard)
            for each in some
        ]
        await self._noted(notes, bus.restore_parked(group, some, discard=discard))

    async def _release(self, bus: Client) -> None:
        if await bus.retries(self.work.group, parked=True, limit=1):
            await self._noted(self._all(discard=False), bus.restore_parked(self.work.group))

    async def _redrive(self, bus: Client) -> None:
        rng = self.rng
        chosen = DeadLetterFilter() if rng.random() < 0.7 else DeadLetterFilter(group=self.work.group)
        limit, force = rng.choice((None, 1, 3)), rng.random() < 0.5
        await bus.redrive_dead_letters(self.work.dead, chosen, limit=limit, force=force, dry_run=True)
        if rng.random() < 0.7:
            await bus.redrive_dead_letters(self.work.dead, chosen, limit=limit, force=force)

    async def _discard(self, bus: Client) -> None:
        await bus.discard_dead_letters(self.work.dead, limit=1, dry_run=self.rng.random() < 0.3)

    async def _lag(self, bus: Client) -> None:
        """Every node is asked how far the group is behind."""
        await asyncio.gather(
            *[
                self._lag_of(bus, endpoint.address.partition(":")[0], at)
                for at, endpoint in enumerate(bus._connected.endpoints)
            ]
        )

    async def _lag_of(self, bus: Client, node: str, at: int) -> None:
        request = groups_pb2.GetLagRequest(group=self.work.group)
        try:
            answer = await bus._connected.endpoints[at].unary(Groups.GetLag, request, _LAG_TIMEOUT)
        except grpc.aio.AioRpcError:
            return
        for lag in answer.lags:
            self._ends[lag.partition] = lag.end
            self.history.add(
                LagRead(
                    group=lag.group,
                    topic=lag.topic,
                    partition=lag.partition,
                    node=node,
                    applied_index=answer.applied_index,
                    records=lag.records,
                    oldest_append_us=lag.oldest_append_us,
                    at=self.now,
                )
            )

    # -- notes -----------------------------------------------------------------------------------

    def _all(self, *, discard: bool) -> list[Restored]:
        work = self.work
        return [
            Restored(self.name, work.group, work.topic, partition, self.now, None, discard)
            for partition in range(work.topics[work.topic])
        ]

    async def _noted[Note: (Sought, Restored)](self, notes: list[Note], call: Awaitable[object]) -> None:
        """What was asked for, and what was heard of it."""
        for note in notes:
            self.history.add(note)
        try:
            await call
        except HoldfastError as error:
            doubtful = is_uncertain(error) or error.retriable
            for note in notes:
                note.outcome = Outcome.UNKNOWN if doubtful else Outcome.FAIL
                note.error, note.ended = f"{type(error).__name__}: {error}"[:200], self.now
            return
        for note in notes:
            note.outcome, note.ended = Outcome.OK, self.now
