"""A running cluster gets certificates, and then refuses plain text, broker by broker under load."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster

from .steady_load import Load, check_replicas, load

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


async def restart(cluster: LocalCluster, only: bool, clients: list[Load]) -> None:
    """Give each broker other settings for TLS; go on once it takes part again."""
    for node_id, broker in cluster.brokers.items():
        broker.env |= cluster.security.settings(node_id, only=only)
        assert await asyncio.to_thread(broker.stop) == 0, broker.log_tail()
        broker.start()
        await asyncio.to_thread(cluster.wait_serving, node_id)
        for client in clients:
            await client.wait_for(20)


@pytest.mark.release
@pytest.mark.timeout(180)
async def test_a_running_cluster_is_secured_without_a_failed_publish(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path)
    with cluster:
        plain_endpoints = cluster.endpoints
        async with holdfast.connect(plain_endpoints) as plain:
            await plain.create_topic("t", partitions=3)
            async with load(plain, "plain") as first:
                await first.wait_for(20)
                await restart(cluster, False, [first])
                ports = [broker.secure_endpoint for broker in cluster.brokers.values()]
                secure = holdfast.connect(ports, credentials=cluster.security.credentials())
                async with secure, load(secure, "secure") as second:
                    await second.wait_for(20)
                    await first.stop()  # the clients have changed over as well
                    await restart(cluster, True, [second])
                    await second.stop()
                    published = {"plain": first.published, "secure": second.published}
                    await check_replicas(cluster, published)
        for node_id, broker in cluster.brokers.items():
            last_run = broker.log_path.read_text().rpartition("holdfast.broker: stopped")[2]
            assert "in plain text" not in last_run, f"{node_id}\n{last_run}"
            assert "link to" in last_run
        with pytest.raises(holdfast.HoldfastError):
            async with holdfast.connect(plain_endpoints, connect_timeout=1) as late:
                await late.publish("t", b"in plain text")
