"""Simulates healthy workers with a long prefetch, and an operator who stops their work in every way."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from itertools import count, cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, get_args

from holdfast import GroupDefinition, ParkRecord, Record, Transaction, subscriber
from holdfast.chaos.checker.history import History
from holdfast.chaos.checker.recall_events import (
    HookBegun,
    JobBegun,
    JobQueued,
    JobsDue,
    StopKind,
    StreamOpen,
    WorkStopped,
)
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.client.consuming.membership import Membership
from holdfast.client.model.events import Disconnected, SubscriptionEvent, Welcomed
from holdfast.client.model.groups import Ordering, Semantics
from holdfast.errors import AlreadySettledError, HoldfastError

#: This is the name of the topic and of its group.
CHORES = "chores"
#: A round's records keep the workers busy for this many seconds, so a missed recall shows.
_ROUND_S = 3.0
_ROUND_JOBS = 12
#: With tiny steps, the group begins with this many parked records, so that each of its loads takes a while.
_PARKED = 5
#: After the storm, the group has this many seconds to finish.
_FINISH_S = 25.0


class Chores:
    """Holds the group's options, and what the operator and the workers know of each other."""

    def __init__(self, rng: random.Random, *, has_tiny_steps: bool) -> None:
        self.ordering: Ordering = rng.choice(("partition", "partition", "key", "none"))
        self.semantics: Semantics = rng.choice(("at_least_once", "at_least_once", "exactly_once"))
        self.batch = rng.choice((1, 1, 2))
        self.workers = rng.choice((1, 2))
        # A parked record would block an ordered partition, and a whole batch would be parked with it.
        self.has_loads = has_tiny_steps
        if self.has_loads:
            self.ordering, self.batch = "none" if self.ordering == "none" else "key", 1
        self.exists = self.is_ending = self.is_over = False
        #: No worker has begun these records, and the operator has not tried to remove them.
        self.waiting: set[int] = set()


class _Participant(Actor):
    def __init__(self, front: Front, history: History, name: str, chores: Chores) -> None:
        super().__init__(front, history, name)
        self._chores = chores

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self.pause(0.05, 0.1)


class Recaller(_Participant):
    """Publishes a backlog in each round, and then pauses the group, brakes it, or removes some records."""

    def __init__(self, front: Front, history: History, name: str, chores: Chores) -> None:
        super().__init__(front, history, name, chores)
        self._definition = GroupDefinition(
            topics=[CHORES], ordering=chores.ordering, semantics=chores.semantics, start="earliest"
        )
        self._numbers = count()
        self._filtered: list[str] = []

    async def live(self) -> None:
        kinds: list[StopKind] = ["pause", *get_args(StopKind)]
        self.rng.shuffle(kinds)
        if self._chores.has_loads:  # A storm has few rounds, so begin with the actions that a load concerns.
            kinds.sort(key=lambda kind: kind not in ("pause", "erase"))
        async with self.client() as bus:
            for kind in cycle(kinds):
                # One more round follows the storm, which may have failed all others.
                is_last = self.stopping
                with suppress(HoldfastError):
                    await self._let_run(bus)
                    await self._round(bus, kind)
                if is_last:
                    break
                await self.pause(0.0, 0.1)
            await self._finish(bus)
        self._chores.is_over = True

    async def _let_run(self, bus: Client) -> None:
        """Create the group, or end its pause and its rate limit."""
        if not self._chores.exists:
            await bus.create_topic(CHORES, partitions=2, if_not_exists=True)
            for number in range(_PARKED * self._chores.has_loads):
                await bus.publish(CHORES, {}, f"parked-{number}")
        await bus.put_group(CHORES, self._definition)
        self._chores.exists = True
        await bus.resume_group(CHORES)

    async def _round(self, bus: Client, kind: StopKind) -> None:
        key = f"unwanted-{next(self._numbers)}"
        places = await self._publish(bus, key)
        await self.pause(0.0, self.rng.choice((0.01, 0.5)))
        if self._chores.has_loads and self.rng.random() < 0.7:
            await self.pause(0.2, 0.5)
            # A new filter makes the leader load the group anew, so the action falls into that load.
            await self._act(bus, "filter", f"absent-{key}", [])
            await self.pause(0.0, 0.2)
        stop = WorkStopped(kind, [] if kind in ("pause", "rate") else list(places))
        self.history.add(stop)
        self._chores.waiting -= set(stop.jobs)
        await self._act(bus, kind, key, list(places.values()))
        stop.since = self.now
        await self.pause(1.5, _ROUND_S)
        if not stop.jobs:
            stop.until = self.now

    async def _publish(self, bus: Client, unwanted: str) -> dict[int, tuple[str, int, int]]:
        """Publish a round's records, and return the places of those with the unwanted key."""
        keys = [*self.rng.choices(("a", "b", "c", "d", unwanted), k=_ROUND_JOBS - 2), unwanted, "a"]
        jobs, began, places = {next(self._numbers): key for key in keys}, self.now, {}
        transaction = bus.transaction()
        for job, key in jobs.items():
            transaction.publish(CHORES, {"job": job}, key)
        self._chores.waiting |= jobs.keys()
        try:
            result = await transaction.commit()
        except HoldfastError:
            self._chores.waiting -= jobs.keys()
            raise
        for (job, key), ack in zip(jobs.items(), result.acks, strict=True):
            queues = {"partition": f"partition {ack.partition}", "key": f"key {key}", "none": f"job {job}"}
            self.history.add(JobQueued(job, queues[self._chores.ordering], ack.offset, began))
            if key == unwanted:
                places[job] = CHORES, ack.partition, ack.offset
        return places

    async def _act(self, bus: Client, kind: StopKind, key: str, places: list[tuple[str, int, int]]) -> None:
        match kind:
            case "pause":
                await bus.pause_group(CHORES)
            case "rate":
                await bus.put_group(CHORES, replace(self._definition, rate_limit="1/h"))
            case "erase":
                await bus.erase(CHORES, key)
            case "withdraw":
                with TemporaryDirectory() as folder:
                    file, where = Path(folder, "saved.ndjson"), f"key == {key!r}"
                    await bus.withdraw(CHORES, start="earliest", end="latest", where=where, save=file)
            case "discard":
                for place in places:
                    with suppress(AlreadySettledError):
                        await bus.discard_record(CHORES, place)
            case "filter":
                self._filtered.append(key)
                self._definition = replace(self._definition, where=f"!(key in {self._filtered!r})")
                await bus.put_group(CHORES, self._definition)

    async def _finish(self, bus: Client) -> None:
        self._chores.is_ending, deadline = True, self.now + _FINISH_S
        # A leader with a damaged disk may refuse the calls, and then the group owes nothing.
        with suppress(HoldfastError):
            await self._let_run(bus)
            await self._wait_until(lambda: not self._chores.waiting or self.now > deadline)
            self.history.add(JobsDue())


class Prefetcher(_Participant):
    """Runs a handler that holds a whole backlog, and notes its calls, hooks and streams."""

    _stream: StreamOpen | None = None

    async def live(self) -> None:
        chores = self._chores

        async def handle(records: list[Record]) -> None:
            if "job" not in json.loads(records[0].value):
                raise ParkRecord
            jobs = [json.loads(record.value)["job"] for record in records]
            together = jobs if chores.semantics == "exactly_once" else []
            for job, record in zip(jobs, records, strict=True):
                chores.waiting.discard(job)
                self.history.add(JobBegun(self.name, job, record.attempt, self.now, together))
            share = len(records) * chores.workers / _ROUND_JOBS
            await asyncio.sleep(0.002 if chores.is_ending else share * _ROUND_S)

        async def handle_once(records: list[Record], transaction: Transaction) -> None:
            await handle(records)

        async def hook(partitions: list[tuple[str, int]]) -> None:
            self.history.add(HookBegun(self.name, self.now))

        await self._wait_until(lambda: chores.exists or chores.is_over)
        if chores.is_over:
            return
        function: Callable[..., Any] = handle_once if chores.semantics == "exactly_once" else handle
        decorate = subscriber(
            CHORES,
            group=CHORES,
            ordering=chores.ordering,
            semantics=chores.semantics,
            concurrency=1,
            batch=chores.batch,
            max_wait=0,
            prefetch=4 * _ROUND_JOBS,
            on_assigned=hook,
            on_revoked=hook,
        )
        async with self.client() as bus:
            bus.include(decorate(function))
            self._watch_streams(bus)
            stopper = asyncio.create_task(self._stop_at_end(bus))
            try:
                await bus.run(signals=False)
            finally:
                stopper.cancel()
                self._end_stream()

    async def _stop_at_end(self, bus: Client) -> None:
        await self._wait_until(lambda: self._chores.is_over)
        self._end_stream()
        bus._host.interrupt(_ROUND_S)

    def _end_stream(self) -> None:
        if self._stream is not None:
            self._stream.until, self._stream = self.now, None

    def _watch_streams(self, bus: Client) -> None:
        join = bus._host.starter.join

        def joining(*given: Any, on_event: Callable[[SubscriptionEvent], None], **named: Any) -> Membership:
            def heard(event: SubscriptionEvent) -> None:
                if isinstance(event, Welcomed | Disconnected):
                    self._end_stream()
                if isinstance(event, Welcomed):
                    self._stream = StreamOpen(self.name, self.now)
                    self.history.add(self._stream)
                on_event(event)

            return join(*given, on_event=heard, **named)

        bus._host.starter.join = joining


def recall_actors(front: Front, history: History, plan: Plan) -> list[Actor]:
    """Draw the group, and return its operator and its workers."""
    chores = Chores(front.cluster.world.stream("recalls"), has_tiny_steps=plan.load_steps is not None)
    workers = [Prefetcher(front, history, f"prefetcher{n + 1}", chores) for n in range(chores.workers)]
    return [Recaller(front, history, "recaller", chores), *workers]
