"""Runs real brokers that a test adds to a cluster and removes from it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import make
from tests.support.waiting import eventually

PATIENCE = 60.0


class Fleet:
    """Brokers in this process, each on ports of its own."""

    def __init__(self, data: Path, stack: AsyncExitStack) -> None:
        self._data = data
        self._stack = stack
        self.brokers: dict[str, Broker] = {}
        self.addresses: dict[str, dict[str, str]] = {}

    async def start(self, node_id: str, **settings: Any) -> Broker:
        [client] = free_ports(1, run=4)
        peer = client + 1
        self.addresses[node_id] = {"client": f"127.0.0.1:{client}", "peer": f"127.0.0.1:{peer}"}
        broker = Broker(
            make(
                node_id=node_id,
                listen=f"127.0.0.1:{client}",
                peer_listen=f"127.0.0.1:{peer}",
                data_dir=self._data / f"{node_id}-{client}",
                **settings,
            )
        )
        self.brokers[node_id] = await self._stack.enter_async_context(broker)
        return broker


@asynccontextmanager
async def fleet(data: Path) -> AsyncIterator[Fleet]:
    async with AsyncExitStack() as stack:
        yield Fleet(data, stack)


async def until(bus: holdfast.Client, fact: Any) -> None:
    """Wait for something that the leader says of the cluster."""

    def holds(status: object) -> bool:
        return isinstance(status, holdfast.ClusterInfo) and status.role == "leader" and fact(status)

    await eventually(bus.statuses, lambda found: any(map(holds, found.values())), interval=0.05)


def voters(status: holdfast.ClusterInfo) -> set[str]:
    return {member.node_id for member in status.members if not member.learner}
