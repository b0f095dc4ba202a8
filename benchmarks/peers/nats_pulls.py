"""Consumes a NATS stream by ``fetch`` and ``ack_sync``, for the benchmark of Receive."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence

import nats
from nats.js import JetStreamContext, api

from benchmarks.peers.system import Client

_TIMEOUT_SECONDS = 30


class NatsSide:
    """Pulls from the server that leads the consumer, as Holdfast's client calls its leader."""

    def __init__(self, client: Client, addresses: Sequence[str]) -> None:
        self._client = client
        self._addresses = addresses
        self._connection = nats.NATS()

    @property
    def _streams(self) -> JetStreamContext:
        return self._connection.jetstream(timeout=_TIMEOUT_SECONDS)

    async def fill(self, topic: str, values: Sequence[bytes], *, is_ordered: bool) -> None:
        """Create a stream with a backlog, and its consumer. NATS has no order by key."""
        await self._client.create(topic)
        await self._client.publish_all(topic, values, 1)
        await self._connect(0)
        config = api.ConsumerConfig(
            durable_name=topic, ack_policy=api.AckPolicy.EXPLICIT, max_ack_pending=len(values)
        )
        info = await self._streams.add_consumer(topic, config)
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            while info.cluster is None or not info.cluster.leader:
                await asyncio.sleep(0.05)
                info = await self._streams.consumer_info(topic, topic)
        await self._connect(int(info.cluster.leader.removeprefix("n")))

    async def _connect(self, node: int) -> None:
        await self.close()
        self._connection = await nats.connect(f"nats://{self._addresses[node]}")

    async def close(self) -> None:
        """Close the consumer's connection."""
        if self._connection.is_connected:
            await self._connection.close()

    async def calls(self, topic: str, records: int) -> AsyncGenerator[list[bytes]]:
        """Yield the values of each fetch, once the server has confirmed their acks."""
        pull = await self._streams.pull_subscribe_bind(topic, topic)
        while True:
            found = await pull.fetch(records, timeout=_TIMEOUT_SECONDS)
            await asyncio.gather(*[each.ack_sync(timeout=_TIMEOUT_SECONDS) for each in found])
            yield [each.data for each in found]

    async def entries(self) -> int:
        """Return 0, because NATS does not report its log entries."""
        return 0

    async def backlog(self, topic: str) -> int:
        """Count the records that the consumer has not acknowledged."""
        info = await self._streams.consumer_info(topic, topic)
        return (info.num_pending or 0) + (info.num_ack_pending or 0)
