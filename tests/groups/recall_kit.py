"""Runs a group whose worker has prefetched many records behind one slow call, in virtual time."""

import asyncio
from dataclasses import replace

from holdfast import GroupDefinition, Record, Retry
from holdfast.chaos.sim.services import Maintenance
from holdfast.client.options import ClientOptions
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings
from tests.support.sim_stage import Stage

OPTIONS = ClientOptions(trace_context=False)
#: Record n has the value n. Its key is "bad" if n is odd.
ALL = list(range(21))
GOOD = ALL[::2]
_CALM = EngineSettings(heartbeat=0.5, election_min=2.0, election_max=4.0, leader_fallback=6.0)


class Scene:
    """Has the topic t and the group g, in which one failure makes a dead letter. Calls wait for ``gate``."""

    def __init__(self, stage, process, bus):
        self.stage, self.bus, self.process = stage, bus, process
        self.begun, self.gate, self.tasks = [], asyncio.Event(), []

    async def start(self, way="handler", ordering="partition", group=None, **options):
        for topic in ("t", "dead"):
            await self.bus.create_topic(topic, partitions=1)
        if way != "subscribe":
            settings = group or {"retry": Retry(attempts=1), "dead_letter": "dead"}
            await self.bus.create_group("g", GroupDefinition(topics="t", ordering=ordering, **settings))
        await self.bus.publish_many("t", [b"%d" % n for n in ALL], ["bad" if n % 2 else f"k{n}" for n in ALL])
        if way is not None:
            await self.add_worker(way, ordering, **options)

    async def add_worker(self, way="handler", ordering="partition", **options):
        self.tasks.append(asyncio.create_task(self._work(way, ordering, options)))
        await asyncio.sleep(0.5)

    async def handle(self, record: Record):
        self.begun.append(int(record.value))
        await self.gate.wait()

    async def _work(self, way, ordering, options):
        async with self.process.client(OPTIONS) as bus:
            if way == "handler":
                bus.subscriber("t", group="g", ordering=ordering, prefetch=100, **options)(self.handle)
                await bus.run(signals=False)
            async for record in bus.join("g", **options) if way == "join" else bus.subscribe("t", "g"):
                await self.handle(record)
                record.ack()

    async def change(self, **changes):
        await self.bus.put_group("g", replace((await self.bus.group("g")).definition, **changes))

    async def finish(self):
        """End the slow call a second from now, and return the records whose calls have begun."""
        await asyncio.sleep(1)
        self.gate.set()
        await asyncio.sleep(1.5)
        assert [letter async for letter in self.bus.dead_letters("dead")] == []
        return self.begun

    async def lag(self):
        return sum(each.records for each in await self.bus.lag("g"))

    def kill_leader(self):
        self.stage.sim.crash(self.stage.sim.elect().node_id)


def play(story, nodes=1):
    """Run ``story(scene)`` to its end."""
    stage = Stage(level=LATEST, nodes=nodes, engine=_CALM if nodes == 1 else None, maintenance=Maintenance())
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            scene = Scene(stage, process, bus)
            try:
                await story(scene)
            finally:
                for task in scene.tasks:
                    assert not task.done(), task
                    task.cancel()
                await asyncio.gather(*scene.tasks, return_exceptions=True)

    try:
        stage.run(main(), process, 300.0)
    finally:
        stage.front.close()
