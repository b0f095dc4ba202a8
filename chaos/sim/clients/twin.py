"""Starts a second cluster on a snapshot of all disks, with the same archive."""

from __future__ import annotations

from contextlib import suppress

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.services import Front
from holdfast.cluster.state.machine import StateMachine
from holdfast.errors import HoldfastError


class Twin:
    """Takes the snapshot when it is made. The twin has its own network, time and randomness."""

    def __init__(self, original: SimCluster) -> None:
        self._original, founders = original, len(original.founders)
        self.cluster = twin = SimCluster(
            founders,
            seed=original.world.stream("twin").getrandbits(32),
            settings=original.settings,
            machine=StateMachine,
            start=False,
            spares=len(original.ids) - founders,
        )
        twin.spares, twin.alarms = set(original.spares), original.alarms
        twin.bucket.calm()
        for node_id, node in original.nodes.items():
            copy = twin.nodes[node_id]
            copy.max_level, copy.site = node.max_level, node.site
            node.store.copy_to(copy.store)
        self.front = Front(twin)

    def start(self, objects: dict[str, bytes]) -> None:
        """Start all brokers at the original's present time, on a store with these objects."""
        self.cluster.world.now, self.cluster.bucket.objects = self._original.world.now, objects
        for node_id in self.cluster.ids:
            if (node := self.cluster.start(node_id)).up:
                self.front.started(node)

    def delete_topics(self) -> None:
        """Start a client that deletes all topics, as somebody who tidies up a staging cluster would."""
        program = self.front.process("tidy")

        async def tidy() -> None:
            with suppress(HoldfastError):
                async with program.client() as bus:
                    for topic in await bus.topics():
                        with suppress(HoldfastError):
                            await bus.delete_topic(topic.name)

        program.loop.create_task(tidy())
