"""Defines the drill ``compaction``."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Mapping
from typing import ClassVar

import holdfast
from holdfast.chaos.checker.compaction_events import CompactedRead, TwinAtRest
from holdfast.chaos.compacted_topic import (
    COMPACT_AFTER_MS,
    TOMBSTONE_TTL_MS,
    TOPIC,
    TWIN,
    CompactedTopic,
    keyed,
)
from holdfast.chaos.drills.rest import read_digests
from holdfast.chaos.drills.scene import Drill, Scene

#: The brokers share the clock of this machine; this allows for the time between two readings.
_SKEW_US = 50_000
_AGREE_S = 20.0


class Compaction(Drill):
    """Kills brokers and empties one while keys are rewritten, compacted, replayed and consumed."""

    name = "compaction"
    summary = "kill -9 of leaders and an emptied follower while a topic is rewritten and compacted"
    needs = frozenset({"kill", "wipe"})
    # With a small quota the log is short, so that entries are freed and the emptied broker needs a snapshot.
    settings: ClassVar[Mapping[str, str]] = {
        "HOLDFAST_MAINTENANCE_INTERVAL_MS": "200",
        "HOLDFAST_QUOTA_BYTES": str(1 << 30),
    }

    async def run(self, scene: Scene) -> None:
        bus, stop = await scene.load.connect(), asyncio.Event()
        program = CompactedTopic(bus, scene.history, random.Random(1), _now_us, stop.is_set, 0.005)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(program.run())
            for lap in range(4):
                await scene.settle(1.5)
                if lap == 2:
                    await scene.restart((await scene.target.followers())[0], wipe=True)
                else:
                    await scene.restart(await scene.target.leader())
            stop.set()
        twin = [keyed(record) async for record in bus.replay(TWIN, linearizable=True)]
        scene.history.add(TwinAtRest(twin, 1_000 * COMPACT_AFTER_MS, 1_000 * TOMBSTONE_TTL_MS, _SKEW_US))
        (partition,) = (await bus.topic(TOPIC)).partition_info
        reads = [event for event in scene.history.events if isinstance(event, CompactedRead)]
        scene.facts |= {"written": len(twin), "removed": partition.removed, "reads": len(reads)}
        checked = partition.removed > 0 and any(read.compacted_us for read in reads)
        scene.require(checked, "compact-stuck", "nothing was removed, or nothing was read after a pass")
        await _compare_replicas(scene, bus)


def _now_us() -> int:
    return time.time_ns() // 1_000


async def _compare_replicas(scene: Scene, bus: holdfast.Client) -> None:
    """Require equal digests, once the replicas have answered at the same rewrite."""
    await bus.change_topic(TOPIC, compact_after_ms=0)
    for topic in TOPIC, TWIN:
        deadline = scene.now() + _AGREE_S
        while True:
            found = [parts[0] for parts in (await read_digests(scene.target, topic)).values()]
            if len({part.rewritten_at for part in found}) == 1 or scene.now() > deadline:
                break
            await scene.settle(0.1)
        equal = len({(part.digest, part.rewrite_digest) for part in found}) == 1
        scene.require(equal, "replica-digest", f"the replicas of {topic} differ: {found}")
        if topic == TWIN:
            scene.facts["twin_moved"] = bool(found[0].rewritten_at)
