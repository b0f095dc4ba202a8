"""Brokers that are added to a running cluster, and removed from it, through its services."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.chaos.processes import free_ports
from holdfast.cluster.levels import LATEST
from holdfast.errors import (
    BrokerExistsError,
    FailedPreconditionError,
    RemovedError,
    UnknownBrokerError,
)
from holdfast.rpc.broker import Broker
from holdfast.rpc.settings import make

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
    async with asyncio.timeout(PATIENCE):
        while True:
            found = [s for s in (await bus.statuses()).values() if isinstance(s, holdfast.ClusterInfo)]
            if any(status.role == "leader" and fact(status) for status in found):
                return
            await asyncio.sleep(0.05)


def voters(status: holdfast.ClusterInfo) -> set[str]:
    return {member.node_id for member in status.members if not member.learner}


@pytest.mark.slow
async def test_one_broker_becomes_three_and_two_again(tmp_path: Path) -> None:
    async with fleet(tmp_path) as brokers:
        await brokers.start("n1")
        assert brokers.brokers["n1"].peer_address is None
        async with holdfast.connect(brokers.brokers["n1"].client_address, timeout=PATIENCE) as bus:
            await until(bus, lambda status: status.level == LATEST)
            await bus.create_topic("t")
            for number in range(10):
                await bus.publish("t", b"%d" % number)

            for node_id in ("n0", "n2"):  # one that dials the first, and one that is dialled
                await brokers.start(node_id, join=True)
                await bus.add_broker(node_id, **brokers.addresses[node_id])
            await until(bus, lambda status: voters(status) == {"n0", "n1", "n2"})
            assert brokers.brokers["n1"].peer_address == brokers.addresses["n1"]["peer"]
            await bus.publish("t", b"10")

            with pytest.raises(BrokerExistsError):
                await bus.add_broker("n2", **brokers.addresses["n2"])
            with pytest.raises(UnknownBrokerError, match="it has n0, n1, n2"):
                await bus.remove_broker("n9")

            await bus.transfer_leadership("n2")
            await until(bus, lambda status: status.node_id == "n2")
            await bus.remove_broker("n1")
            await until(bus, lambda status: voters(status) == {"n0", "n2"})
            await bus.publish("t", b"11")
            found = [record.value async for record in bus.replay("t", linearizable=True)]
            assert found == [b"%d" % number for number in range(12)]
            async with asyncio.timeout(PATIENCE):
                while brokers.brokers["n1"].failed is None:
                    await asyncio.sleep(0.05)
            assert isinstance(brokers.brokers["n1"].failed, RemovedError)


@pytest.mark.slow
async def test_brokers_that_cannot_be_added(tmp_path: Path) -> None:
    async with fleet(tmp_path) as brokers:
        await brokers.start("n1")
        await brokers.start("n2")  # a cluster of its own
        await brokers.start("n3", cluster_id="another", join=True)
        async with holdfast.connect(brokers.brokers["n1"].client_address, timeout=PATIENCE) as bus:
            await until(bus, lambda status: status.level == LATEST)
            (unused,) = free_ports(1)
            for node_id, addresses, why in (
                ("n2", brokers.addresses["n2"], "has a cluster of its own"),
                ("n3", brokers.addresses["n3"], "is of cluster 'another'"),
                ("n4", brokers.addresses["n3"], "is n3, not n4"),
                ("n5", {"client": f"127.0.0.1:{unused}", "peer": "127.0.0.1:1"}, "no broker answers"),
            ):
                with pytest.raises(FailedPreconditionError, match=why):
                    await bus.add_broker(node_id, **addresses)
            with pytest.raises(FailedPreconditionError, match="the only broker that votes"):
                await bus.remove_broker("n1")
            assert voters(await bus.status()) == {"n1"}
