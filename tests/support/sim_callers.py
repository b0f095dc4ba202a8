"""Calls Receive and Settle at simulated brokers."""

from __future__ import annotations

import asyncio
from typing import Any

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.services import ClientProcess, Front
from holdfast.client.options import ClientOptions
from holdfast.cluster.state.machine import StateMachine
from holdfast.v1 import bus_pb2

OPTIONS = ClientOptions(trace_context=False)
DEFINITION = bus_pb2.GroupDefinition(topics=["t"], ordering=bus_pb2.ORDERING_KEY, ack_timeout_ms=5_000)


class Scene:
    """Three brokers with a topic, and a program that calls the leader."""

    def __init__(self) -> None:
        self.sim = SimCluster(3, seed=1, machine=StateMachine)
        self.front = Front(self.sim)
        self.leader = leader = self.sim.elect()
        self.process: ClientProcess = self.front.process("c")
        self.channel: Any = self.process.channel(self.front.processes[leader.node_id].address)

    def play(self, work: Any) -> None:
        task = self.process.loop.create_task(work)
        assert self.sim.run_until(task.done, 60.0), task
        task.result()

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
