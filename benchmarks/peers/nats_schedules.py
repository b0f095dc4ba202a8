"""Delays messages with the message schedules of NATS JetStream, which came with nats-server 2.12."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from datetime import datetime
from itertools import count

import nats
from nats.js import JetStreamContext, api

from benchmarks.peers.nats import Cluster
from benchmarks.peers.nats_client import stream_name

#: A delivered message does not say when it was due, so its value begins with that time.
_DUE = struct.Struct(">d")


class NatsTimers:
    """Stores each schedule under a subject of its own, as NATS requires, with one subject as the target."""

    def __init__(self, jetstream: JetStreamContext, topic: str) -> None:
        self._jetstream = jetstream
        self._topic = topic
        self._target = f"{topic}.due"
        self._numbers = count()

    @classmethod
    @asynccontextmanager
    async def open(cls, cluster: Cluster, topic: str) -> AsyncIterator[NatsTimers]:
        """Create a stream of three replicas on disk, and connect to the server that leads it."""
        config = api.StreamConfig(
            name=stream_name(topic),
            subjects=[f"{topic}.>"],
            storage=api.StorageType.FILE,
            num_replicas=3,
            allow_msg_schedules=True,
        )
        async with await nats.connect(cluster.addresses()[0]) as connection:
            await connection.jetstream(timeout=30).add_stream(config)
        async with await nats.connect(cluster.addresses()[await cluster.leader_of(topic)]) as connection:
            yield cls(connection.jetstream(timeout=60), topic)

    async def delay(self, value: bytes, times: Sequence[datetime]) -> None:
        """Store one schedule for each due time."""
        await asyncio.gather(*(self._schedule(value, at) for at in times))

    async def arrivals(self) -> AsyncIterator[float]:
        """Yield the due time of each message as it arrives, in seconds since the Unix epoch."""
        subscription = await self._jetstream.subscribe(self._target, ordered_consumer=True)
        async for message in subscription.messages:
            yield _DUE.unpack_from(message.data)[0]

    async def _schedule(self, value: bytes, at: datetime) -> None:
        await self._jetstream.publish(
            f"{self._topic}.waiting.{next(self._numbers)}",
            _DUE.pack(at.timestamp()) + value[_DUE.size :],
            headers={"Nats-Schedule": f"@at {at.isoformat()}", "Nats-Schedule-Target": self._target},
        )
