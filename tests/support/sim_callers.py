"""Calls Receive and Settle at simulated brokers."""

from __future__ import annotations

import asyncio
from typing import Any

from holdfast import GroupDefinition, Retry
from holdfast.chaos.sim.services import ClientProcess
from holdfast.client.options import ClientOptions
from holdfast.cluster.levels import LATEST
from holdfast.v1 import bus_pb2
from tests.support.sim_stage import Stage

OPTIONS = ClientOptions(trace_context=False)
DEFINITION = bus_pb2.GroupDefinition(topics=["t"], ordering=bus_pb2.ORDERING_KEY, ack_timeout_ms=5_000)


class CallerStage(Stage):
    """Has three brokers, and a program that calls the leader."""

    def __init__(self) -> None:
        super().__init__()
        self.leader = leader = self.sim.leader()
        self.process: ClientProcess = self.program()
        self.channel: Any = self.process.channel(self.front.processes[leader.node_id].address)

    def play(self, work: Any) -> None:
        self.run(work, self.process)

    async def publish(self, *values: str) -> None:
        """Publish records in one batch."""
        async with self.process.client(OPTIONS) as bus:
            await bus.create_topic("t", partitions=1, if_not_exists=True)
            await asyncio.gather(*(bus.publish("t", value.encode()) for value in values))

    async def receive(self, request_id: str = "", records: int = 10, wait_ms: int = 0) -> dict[bytes, str]:
        request = bus_pb2.ReceiveRequest(
            group="g", max_records=records, wait_ms=wait_ms, definition=DEFINITION, request_id=request_id
        )
        answer = await self._call("Receive", request, bus_pb2.ReceiveResponse, 20.0)
        return {received.record.value: received.token for received in answer.records}

    async def settle(self, *acks: str, timeout: float = 20.0) -> list[str]:
        """Acknowledge; gives the reasons of what was refused."""
        answer = await self._call("Settle", bus_pb2.SettleRequest(acks=acks), bus_pb2.SettleResponse, timeout)
        return [refused.error.reason for refused in answer.refused]

    async def _call(self, name: str, request: Any, kind: Any, timeout: float) -> Any:
        path = f"/holdfast.v1.EventBus/{name}"
        method = self.channel.unary_unary(path, type(request).SerializeToString, kind.FromString)
        return await method(request, timeout=timeout)


class TopicStage(Stage):
    """Has the topic ``t`` with one partition, and runs each story with a new client."""

    def __init__(self, level: int = LATEST) -> None:
        super().__init__(level=level)
        self.admin = self.program("admin")
        self.do(lambda bus: bus.create_topic("t", partitions=1))

    def spawn(self, story, process):
        """Start ``story(bus)`` in a simulated process, and return its task."""

        async def main():
            async with process.client(OPTIONS) as bus:
                return await story(bus)

        return process.loop.create_task(main())

    def do(self, story):
        """Run ``story(bus)`` to its end, and return its result."""
        return self.until(self.spawn(story, self.admin), 90)


class ReceiveStage(TopicStage):
    """Has the group ``g``. Each call is made by a new client, as by a serverless function."""

    def begin(self, values, ordering="key", **options):
        """Publish values such as ``a1``, whose first letter is their key."""
        options = {"ack_timeout": 20, "retry": Retry(initial=0)} | options
        self.definition = GroupDefinition(topics=["t"], ordering=ordering, **options)
        self.do(lambda bus: bus.put_group("g", self.definition))
        self.do(lambda bus: bus.publish_many("t", values.split(), [value[0] for value in values.split()]))

    def receive(self, records=10, wait=0, **more):
        self.last = self.do(lambda bus: bus.receive("g", records, wait=wait, **more))
        return {each.record.value.decode(): each.token for each in self.last}

    def settle(self, *acks, **more):
        refused = self.do(lambda bus: bus.settle(acks, **more))
        return {token: error.reason for token, error in refused.items()}

    def crash(self):
        leader = self.sim.leader().node_id
        self.sim.crash(leader)
        self.sim.elect()
        self.start(leader)

    def seconds_until(self, values):
        began = self.sim.world.now
        assert list(self.receive(wait=60)) == values.split()
        return self.sim.world.now - began
