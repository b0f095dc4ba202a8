"""A JetStream stream with a subject for each region, and consumers that filter by subject."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterable, Mapping

from nats.js import api
from natsrpy.js import AckPolicy, PullConsumerConfig

from benchmarks.peers.nats_client import MAX_ACK_PENDING, Client, consume_from, stream_name
from benchmarks.peers.nats_streams import windowed


class SubjectClient(Client):
    """Publishes to the subjects ``TOPIC.REGION`` of one stream, and consumes one of them or all."""

    async def create(self, topic: str) -> None:
        """Create a stream of three replicas on disk, which stores all subjects below the topic."""
        config = api.StreamConfig(
            name=stream_name(topic), subjects=[f"{topic}.*"], storage=api.StorageType.FILE, num_replicas=3
        )
        await self._connections[self.addresses[0]].jetstream(timeout=30).add_stream(config)

    async def publish_regions(self, topic: str, regions: Iterable[str], values: Mapping[str, bytes]) -> None:
        """Publish the value of each region to that region's subject, in order."""
        connection = await self._leader(topic)
        for region, run in itertools.groupby(regions):
            await windowed(connection, f"{topic}.{region}", [values[region]], len(list(run)))

    async def time_consumer(self, topic: str, name: str, region: str, count: int) -> float:
        """Return the seconds that a new durable consumer takes to receive and acknowledge ``count`` messages.

        Creating the consumer is not timed. The region ``*`` stands for all.
        """
        config = PullConsumerConfig(
            durable_name=name,
            filter_subject=f"{topic}.{region}",
            ack_policy=AckPolicy.ALL,
            max_ack_pending=MAX_ACK_PENDING,
        )
        consumer = await self._consumer(topic, config)
        began = time.perf_counter()
        await consume_from(consumer, count)
        return time.perf_counter() - began
