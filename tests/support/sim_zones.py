"""Runs simulated brokers in zones, and a client of theirs."""

from __future__ import annotations

from msgspec.structs import replace

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.services import Front
from holdfast.client.options import ClientOptions
from holdfast.client.transport.endpoint import Endpoint
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.cluster.state.machine import StateMachine


class Zoned(Front):
    """Puts each broker into a zone of its own name."""

    def settings(self, node_id):
        return replace(super().settings(node_id), zone=node_id)


class ZonedBrokers:
    """Holds three brokers, and notes which of them is asked for each replay."""

    def __init__(self, monkeypatch, level=LATEST):
        self.sim = SimCluster(3, seed=1, machine=StateMachine, settings=EngineSettings(max_level=level))
        self.front = Zoned(self.sim)
        self.sim.elect()
        self.near, self.other = (node.node_id for node in self.sim.followers())
        self.asked = []
        replay = Endpoint.replay

        def noted(endpoint, request):
            self.asked.append(endpoint.address.partition(":")[0])
            return replay(endpoint, request)

        monkeypatch.setattr(Endpoint, "replay", noted)

    def play(self, program):
        """Run a program with a client in the zone of one follower, and a client at the other follower."""
        process = self.front.process("c")
        far = [each for each in self.front.endpoints if each.startswith(self.other)]

        async def main():
            async with (
                process.client(ClientOptions(trace_context=False, zone=self.near.upper())) as bus,
                process.client(ClientOptions(trace_context=False, discover=False), endpoints=far) as writer,
            ):
                await writer.create_topic("t", partitions=2)
                await program(bus, writer)

        task = process.loop.create_task(main())
        ended = self.sim.run_until(task.done, 200.0)
        self.front.close()
        assert ended
        task.result()

    def freeze_near(self):
        self.sim.pause(self.near)
        self.front.pause(self.near)

    def cut_off_near(self):
        self.sim.network.partition([self.near], [each for each in self.sim.ids if each != self.near])
