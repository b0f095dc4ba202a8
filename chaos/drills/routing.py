"""Defines the drill `routing`."""

from __future__ import annotations

import holdfast
from holdfast.chaos.checker.route_events import Copy, Original, RouteAtRest
from holdfast.chaos.drills.scene import Drill, Scene


class Routing(Drill):
    name = "routing"
    summary = "two routes copy the load, one under a new key, while the leader is killed three times"
    needs = frozenset({"kill"})

    async def run(self, scene: Scene) -> None:
        bus, source = await scene.load.connect(), scene.load.plan.topic
        for name, where, new_key in (("keyed", "key != ''", None), ("joined", None, "size(key)")):
            await bus.create_topic(name, partitions=3)
            await bus.set_route(name, source, to=name, where=where, new_key=new_key, start="earliest")
        for _ in range(3):
            await kill_leader(scene)

    async def conclude(self, scene: Scene) -> None:
        bus = await scene.load.connect()
        records = await read_all(bus, scene.load.plan.topic)
        for name in ("keyed", "joined"):
            route = await bus.wait_for_route(name)
            originals = [
                Original(
                    (each.topic, each.partition, each.offset),
                    each.append_time_us,
                    each.value.decode(),
                    (each.key or b"").decode() if name == "keyed" else str(len(each.key or b"")),
                    "copy" if each.key or name == "joined" else "skip",
                )
                for each in records
            ]
            copies = [
                Copy(each.routed_from or ("", 0, 0), each.value.decode(), (each.key or b"").decode())
                for each in await read_all(bus, name)
            ]
            scene.history.add(RouteAtRest(name, originals, copies, counts=(route.routed, route.errors)))
            scene.require(bool(copies), "routes-copy", f"route {name} has copied nothing")
            scene.facts[name] = len(copies)


async def kill_leader(scene: Scene) -> None:
    """Kill the leader, and start it again when another broker acknowledges publishes."""
    leader = await scene.target.leader()
    with scene.fault("kill", leader, "the leader, kill -9"):
        await scene.target.kill(leader)
        await scene.until_acked()
        await scene.target.start(leader)
        await scene.target.until_serving(leader)
    await scene.settle(0.5)


async def read_all(bus: holdfast.Client, topic: str) -> list[holdfast.Record]:
    """Return all records of a topic, in order within each partition."""
    return [record async for record in bus.replay(topic, linearizable=True)]
