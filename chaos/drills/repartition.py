"""Defines the drill `repartition`, which follows docs/build/repartitioning.md."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Literal

import holdfast
from holdfast.chaos.checker.route_events import Copy, Original, RouteAtRest
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.procedure import Operator, operating, until_none_left
from holdfast.chaos.drills.routing import kill_leader, read_all
from holdfast.chaos.drills.scene import Drill, Scene

_OLD, _NEW = "accounts", "accounts.v2"
_PRODUCERS, _KEYS = 2, 10
#: The old workers of the group that is ordered by key park this key, so other keys get ahead of it.
_PARKED_KEY = b"0-0"


class Repartition(Drill):
    """Checks that a key's later records wait for its earlier ones, unlike in apache/pulsar#23603.

    Each group writes the records that it handles into a ledger, exactly once and without any code that skips.
    A ledger is then judged like the output of a route whose source is what the producers have published.
    """

    name = "repartition"
    summary = "five partitions become ten under load; the leader or the command is killed during each step"
    needs = frozenset({"kill"})
    plan = LoadPlan(singles=1, single_rate=20.0, bursts=0, impatient=0, members=1, replayers=0)
    limit_seconds = None

    async def run(self, scene: Scene) -> None:
        bus = await scene.load.connect()
        groups = [_Group(scene, "partition"), _Group(scene, "key")]
        await bus.create_topic(_OLD, partitions=5)
        for group in groups:
            await bus.create_topic(group.ledger, partitions=1)
        producers = [_Producer(await scene.load.connect(), number) for number in range(_PRODUCERS)]
        try:
            async with operating(scene) as operator, asyncio.TaskGroup() as tasks:
                await _follow_the_guide(scene, bus, operator, tasks, groups, producers)
        except* (holdfast.errors.HoldfastError, TimeoutError) as failed:
            raise failed.exceptions[0] from None  # The stage reports single errors.

        originals = [each for producer in producers for each in producer.published]
        by_value = {each.value: each.origin for each in originals}
        for group in groups:
            ledger = [
                (it.value.decode(), (it.key or b"").decode()) for it in await read_all(bus, group.ledger)
            ]
            copies = [Copy(by_value.get(value, ("", 0, 0)), value, key) for value, key in ledger]
            scene.history.add(RouteAtRest(group.ledger, originals, copies))
        routed = sum(each.routed_from is not None for each in await read_all(bus, _NEW))
        scene.facts |= {"published": len(originals), "routed": routed}
        is_whole = all(0 < group.settled_before < routed < len(originals) for group in groups)
        scene.require(is_whole, "every-phase", f"a phase was empty: {scene.facts}")


async def _follow_the_guide(
    scene: Scene,
    bus: holdfast.Client,
    operator: Operator,
    tasks: asyncio.TaskGroup,
    groups: list[_Group],
    producers: list[_Producer],
) -> None:
    publishing = [tasks.create_task(each.run()) for each in producers]
    for group in groups:
        await group.start(tasks, _OLD)
    await asyncio.gather(operator.run(f"repartition start {_OLD} {_NEW} --partitions 10"), kill_leader(scene))
    await operator.run(f"repartition status {_OLD} --before publishers", status=1)
    for group in groups:
        await group.move(bus, operator, tasks)

    for producer in producers:
        await producer.pause()
        await asyncio.gather(
            operator.run(f"repartition status {_OLD} --before publishers"), kill_leader(scene)
        )
        producer.resume(_NEW)
    await kill_leader(scene)
    await operator.run(f"repartition status {_OLD} --before deletion --quiet-for 100ms")
    await operator.run(f"topic delete {_OLD} --yes")

    for producer in producers:
        producer.stopping = True
    await asyncio.wait(publishing)
    for group in groups:
        scene.say(f"group {group.name} has {await group.lag(bus)} records left")
        await until_none_left(f"the lag of {group.name}", partial(group.lag, bus))
        await group.stop()


class _Group:
    """Runs the workers of one exactly-once group, and moves the group."""

    def __init__(self, scene: Scene, ordering: Literal["partition", "key"]) -> None:
        self.name, self.ledger = f"by-{ordering}", f"ledger.{ordering}"
        self.settled_before = 0
        self._scene = scene
        self._ordering = ordering
        self._parks = False
        self._workers: list[tuple[holdfast.Client, asyncio.Task[None]]] = []

    async def start(self, tasks: asyncio.TaskGroup, topic: str) -> None:
        worker = await self._scene.load.connect()

        async def book(record: holdfast.Record, tx: holdfast.Transaction) -> None:
            if self._parks and topic == _OLD and record.key == _PARKED_KEY:
                raise holdfast.ParkRecord
            tx.publish(self.ledger, record.value, key=record.key)

        async def book_all(records: list[holdfast.Record], tx: holdfast.Transaction) -> None:
            for record in records:
                await book(record, tx)

        options: dict[str, Any] = {
            "group": self.name,
            "semantics": "exactly_once",
            "ordering": self._ordering,
        }
        if self._ordering == "key":
            worker.subscriber(topic, concurrency=_PRODUCERS * _KEYS, **options)(book)
        else:
            worker.subscriber(topic, batch=100, **options)(book_all)
        self._workers.append((worker, tasks.create_task(worker.run(signals=False))))

    async def stop(self) -> None:
        """Stop the oldest worker."""
        worker, running = self._workers.pop(0)
        worker.stop()
        await running

    async def lag(self, bus: holdfast.Client) -> int:
        return sum(each.records for each in await bus.lag(self.name, linearizable=True))

    async def move(self, bus: holdfast.Client, operator: Operator, tasks: asyncio.TaskGroup) -> None:
        """Deploy the new worker too early, stop the old one, and kill the first attempt at the move."""

        async def ahead_to_go() -> int:
            parts = (await bus.group(self.name)).partitions
            return 20 - sum(part.settled_above if self._parks else part.floor for part in parts)

        async def has_sought() -> bool:
            return any(part.topic == _NEW for part in (await bus.group(self.name)).partitions)

        self._parks = self._ordering == "key"
        await self.start(tasks, _NEW)
        await until_none_left(f"the progress of {self.name}", ahead_to_go)
        await self.stop()
        parts = (await bus.group(self.name)).partitions
        self.settled_before = sum(part.floor + part.settled_above for part in parts)
        line = f"repartition move {_OLD} {self.name}"
        await operator.interrupt(line, has_sought)
        output, _ = await asyncio.gather(operator.run(line), kill_leader(self._scene))
        self._scene.facts[f"{self._ordering}_settled_before"] = self.settled_before
        self._scene.facts[f"{self._ordering}_interrupted"] = output.startswith("moved")


class _Producer:
    """Publishes numbered records of its own keys."""

    def __init__(self, bus: holdfast.Client, number: int) -> None:
        self.stopping = False
        self.published: list[Original] = []
        self._bus = bus
        self._number = number
        self._topic = _OLD
        self._turn = asyncio.Lock()

    async def pause(self) -> None:
        """Return when all records so far are acknowledged, and publish no more."""
        await self._turn.acquire()

    def resume(self, topic: str) -> None:
        self._topic = topic
        self._turn.release()

    async def run(self) -> None:
        while not self.stopping:
            async with self._turn:
                await asyncio.gather(*map(self._publish, range(_KEYS)), asyncio.sleep(0.5))

    async def _publish(self, key: int) -> None:
        rank, number = len(self.published), self._number
        record = Original(("producer", number, rank), rank, f"{number}:{rank}", f"{number}-{key}")
        self.published.append(record)
        await self._bus.publish(self._topic, record.value.encode(), key=record.key)
