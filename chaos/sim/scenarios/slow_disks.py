"""A scenario in which disks stay slow for long enough that a leader may hand over."""

from __future__ import annotations

import asyncio

from holdfast.chaos.sim.cluster import SimNode
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.scenarios.restores import CLIENT_OPTIONS, Restores
from holdfast.chaos.sim.services import ClientProcess
from holdfast.client.client import Client
from holdfast.cluster import events

#: The leader's disk is slow, or those of a follower, of the leader and half of its followers, or of all.
_VICTIMS = ("leader", "leader", "leader", "follower", "majority", "all")
#: One of these brokers may lose power as the leader hands over.
_BLOWS = ("none", "leader", "successor")
_FAST = (0.0002, 0.0006)
#: A slow flush takes up to one of these times, in seconds. None of them lets an election timeout pass.
_FLUSH_S = (0.08, 0.15)
#: A leader whose disk alone is slow hands over within so many seconds.
_SLOW_S = 20.0
_PUBLISH_INTERVAL_S = 0.15


class SlowDisks(Restores):
    """Slows some disks under a publisher. After a hand-over, the next leader's disk becomes slow instead."""

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        super().__init__(plan, sabotage)
        self._rng = rng = self.cluster.world.stream("slow-disks")
        self._victims = rng.choice(_VICTIMS)
        self._blow = rng.choice(_BLOWS)
        self._flush_s = rng.choice(_FLUSH_S)
        self._successors: list[str] = []
        self._published: list[bytes] = []
        self._is_over = False

    def summary(self) -> str:
        """Return a line about the run, for people."""
        return f"{super().summary()} slow={self._victims} blow={self._blow} moves={len(self._successors)}"

    def event(self, node: SimNode, event: object) -> None:
        super().event(node, event)
        if isinstance(event, events.SlowDiskHandOver):
            self.timeline.note("hand-over", f"{node.node_id} to {event.successor_id}")
            self._successors.append(event.successor_id)

    def execute(self) -> None:
        """Slow the disks down, strike at a hand-over, and judge."""
        cluster = self.cluster
        self.found()
        self._operate(self.front.endpoints, lambda bus: bus.create_topic("events", partitions=1))
        process = self.front.process("publisher")
        publishing = process.loop.create_task(self._publish(process))
        leader, followers = cluster.elect(), cluster.followers()
        slow = {
            "leader": [leader],
            "follower": followers[:1],
            "majority": [leader, *followers[: len(followers) // 2]],
            "all": [leader, *followers],
        }
        self._slow_down(slow[self._victims])
        if cluster.run_until(lambda: bool(self._successors), _SLOW_S):
            self._strike(leader)
            self._slow_down([cluster.elect(10.0)])
            cluster.run_for(_SLOW_S)
        due = int(self._victims == "leader")
        if len(self._successors) < due:
            self.violate("slow-leader-stays", f"{leader.node_id} has not handed over in {_SLOW_S:g} s")
        elif len(self._successors) > due:
            self.violate("needless-hand-over", f"leaders have handed over to {self._successors}")
        self._is_over = True
        if not cluster.run_until(publishing.done, 30.0):
            self.violate("clients-hang", "the publisher's last call has not ended")
            return
        publishing.result()
        if self._operate(self.front.endpoints, self._replay) != self._published:
            self.violate("hand-over-loses-records", "the topic differs from the acknowledged records")

    def _slow_down(self, slow: list[SimNode]) -> None:
        self.timeline.note("slow", " ".join(node.node_id for node in slow))
        for node in self.cluster.nodes.values():
            node.store.fsync = (0.75 * self._flush_s, self._flush_s) if node in slow else _FAST

    def _strike(self, leader: SimNode) -> None:
        """Let the hand-over end, and perhaps cut a broker's power in the middle of it."""
        cluster = self.cluster
        victim = {"leader": leader.node_id, "successor": self._successors[0]}.get(self._blow)
        # The wait lets the leader's announcement of the rest arrive, without which nobody could obey it.
        cluster.run_for(0.005 + self._flush_s * self._rng.random())
        if victim is not None:
            cluster.crash(victim)
            cluster.run_for(self._rng.random())
            cluster.start(victim)
        cluster.run_for(2.0)

    async def _publish(self, process: ClientProcess) -> None:
        async with process.client(CLIENT_OPTIONS) as bus:
            while not self._is_over:
                value = b"%d" % len(self._published)
                await bus.publish("events", value)
                self._published.append(value)
                await asyncio.sleep(_PUBLISH_INTERVAL_S)

    async def _replay(self, bus: Client) -> list[bytes | None]:
        return [record.value async for record in bus.replay("events", linearizable=True)]
