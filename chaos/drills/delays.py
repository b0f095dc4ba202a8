"""delays."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from itertools import count, pairwise

import holdfast
from holdfast.chaos.drills.progress import Progress
from holdfast.chaos.drills.scene import Drill, Scene
from holdfast.errors import DeadlineExceededError

_DELAYED, _TICKS = "drill.delayed", "drill.ticks"
_WRITERS = 4
_PER_TRANSACTION = 20
_MAX_DELAY_S = 2.0
_DRAIN_S = 30.0


class Delays(Drill):
    """Kills leaders while clients delay and cancel records and a schedule ticks."""

    name = "delays"
    summary = "kill -9 of the leader, three times, under delayed records and a schedule"
    needs = frozenset({"kill"})

    async def run(self, scene: Scene) -> None:
        bus = await scene.load.connect()
        await bus.create_topic(_DELAYED, partitions=3)
        await bus.create_topic(_TICKS, partitions=1)
        first = await bus.set_schedule("drill", _TICKS, b"", every=1, missed="all")
        expected: dict[bytes, holdfast.Delayed] = {}
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for writer in range(_WRITERS):
                tasks.create_task(_write(bus, writer, expected, stop))
            for _ in range(3):
                await scene.settle(1.5)
                leader = await scene.target.leader()
                with scene.fault("kill", leader, "the leader, kill -9"):
                    await scene.target.kill(leader)
                    await scene.until_acked()
                    await scene.target.start(leader)
                    await scene.target.until_serving(leader)
            stop.set()
        progress = Progress(_DRAIN_S)
        while await bus.delayed(_DELAYED, limit=1):
            if progress.has_stalled(
                sum(each.end_offset for each in (await bus.topic(_DELAYED)).partition_info)
            ):
                raise DeadlineExceededError(f"no delayed record was delivered for {_DRAIN_S:g} s")
            await scene.settle(0.1)
        await _check_delayed(scene, bus, expected)
        last = (await bus.schedule("drill")).last_at
        await bus.delete_schedule("drill")
        ticks = [record.timestamp async for record in bus.replay(_TICKS, linearizable=True)]
        steps = {(later - earlier).total_seconds() for earlier, later in pairwise(ticks)}
        whole = ticks[:1] == [first.next_at] and last in ticks and steps == {1.0}
        scene.require(whole, "tick-once", f"the ticks are {sorted(steps)} seconds apart, from {ticks[:1]}")
        scene.facts["ticks"] = len(ticks)


async def _write(
    bus: holdfast.Client, writer: int, expected: dict[bytes, holdfast.Delayed], stop: asyncio.Event
) -> None:
    """Delay records, and cancel one of each transaction at about its due time."""
    chance, numbers = random.Random(writer), count()
    while not stop.is_set():
        async with bus.transaction() as transaction:
            for at in range(_PER_TRANSACTION):
                name = f"{writer}-{next(numbers)}"
                delay = chance.uniform(0, _MAX_DELAY_S if at else 0.1)
                transaction.publish_later(_DELAYED, name, name, delay=delay, name=name)
        expected.update({each.value: each for each in transaction.result.delayed})
        await asyncio.sleep(0.05)
        raced = transaction.result.delayed[0]
        if await bus.cancel_delayed(_DELAYED, raced.name):
            del expected[raced.value]


async def _check_delayed(scene: Scene, bus: holdfast.Client, expected: dict[bytes, holdfast.Delayed]) -> None:
    records = [record async for record in bus.replay(_DELAYED, linearizable=True)]
    seen = Counter(record.value for record in records)
    faults = {
        "lost": len(expected.keys() - seen.keys()),
        "duplicated": len(records) - len(seen),
        "delivered_though_cancelled": len(seen.keys() - expected.keys()),
        "early": sum(record.append_time_us < record.timestamp_us for record in records),
    }
    scene.require(bool(expected), "delayed-once", "no record was delayed")
    scene.facts["delayed"] = len(expected)
    for fault, number in faults.items():
        scene.facts[f"delayed_{fault}"] = number
        scene.require(not number, "delayed-once", f"{fault}: {number} delayed records")
