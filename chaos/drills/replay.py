"""Defines the drill `replay`."""

from __future__ import annotations

import asyncio

from holdfast.chaos.checker.replay_events import HandlerCalled
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.progress import Progress
from holdfast.chaos.drills.routing import kill_leader
from holdfast.chaos.drills.scene import Drill, Scene
from holdfast.chaos.replayed_group import OUTPUT, ReplayedGroup
from holdfast.client.client import Client

_NAME = "drill"
#: The replay is given a rate at which it takes about so many seconds.
_REPLAY_S = 15.0
_PATIENCE_S = 90.0


class Replay(Drill):
    """Replays into exactly-once handlers, whose transactions show every loss and every duplicate."""

    name = "replay"
    summary = "a named replay beside live records, while the leader is killed three times and workers restart"
    needs = frozenset({"kill"})
    # A light load, because a replay gets only the slots that live records leave free.
    plan = LoadPlan(singles=1, single_rate=15.0, burst_size=5, burst_rate=10.0, impatient_rate=5.0, members=1)
    limit_seconds = 180.0

    async def run(self, scene: Scene) -> None:
        bus = await scene.load.connect()
        await bus.create_topic(OUTPUT)
        group = ReplayedGroup(
            scene.history, scene.now, scene.load.plan.topic, "exactly_once", "none", 32, float
        )
        workers = {name: await _work(scene, group, name) for name in ("first", "second", "unwilling")}
        progress: list[int] = []
        try:
            await scene.settle(6.0)
            run = await group.plan(bus, _NAME, 1.0, "k0")
            run.rate = max(sum(run.committed.values()) / _REPLAY_S, 1.0)
            await group.start(bus, run)
            for name in ("first", "second", "first"):
                await scene.settle(1.0)
                progress.append((await bus.replay_info(_NAME)).done)
                await kill_leader(scene)
                await _abort(workers[name])
                workers[name] = await _work(scene, group, name)
            advance = Progress(_PATIENCE_S)
            while (replay := await bus.replay_info(_NAME)).state != "done":
                if advance.has_stalled(replay.done):
                    break
                await scene.settle(0.2)
            await group.read_outputs(bus, run)
            run.outcome = "done" if replay.state == "done" else ""
        finally:
            await asyncio.gather(*map(_abort, workers.values()))
        calls = [each for each in scene.history.events if isinstance(each, HandlerCalled)]
        scene.facts.update(replayed=len(run.outputs), live_calls=sum(not call.replay for call in calls))
        scene.facts["done_at_kills"] = "/".join(map(str, progress))
        scene.require(progress == sorted(progress), "replay-runs", f"the progress went back: {progress}")
        scene.require(bool(run.outputs), "replay-runs", "the replay has committed nothing")


async def _work(scene: Scene, group: ReplayedGroup, name: str) -> asyncio.Task[None]:
    bus: Client = await scene.load.connect()
    bus.include(group.handler(name, willing=name != "unwilling"))
    return asyncio.create_task(bus.run(signals=False))


async def _abort(worker: asyncio.Task[None]) -> None:
    """End a worker in the middle of its calls, and raise its error if it had failed."""
    worker.cancel()
    await asyncio.wait([worker])
    if not worker.cancelled():
        worker.result()
