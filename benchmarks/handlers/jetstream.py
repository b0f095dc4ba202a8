"""The stream and the durable consumer of a row on NATS JetStream, each with three replicas on disk.

One server leads all streams and consumers, and the clients connect to it. No message takes a detour.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import msgspec
from nats.aio.client import Client as Connection
from nats.errors import NoRespondersError
from nats.js.api import ConsumerInfo, StreamInfo
from nats.js.errors import ServiceUnavailableError

from benchmarks.handlers.rows import Payment
from benchmarks.peers.nats_client import MAX_ACK_PENDING
from benchmarks.peers.nats_streams import windowed
from benchmarks.peers.processes import until

GROUP = "workers"
_FIRST_SERVER = "n0"


class Stream:
    """Manages one stream and its consumer, through a connection to the first server."""

    def __init__(self, connection: Connection, name: str) -> None:
        self._connection, self._streams, self._name = connection, connection.jetstream(timeout=30), name

    async def create(self) -> None:
        """Create the stream, whose only subject is its name."""
        await self._streams.add_stream(name=self._name, subjects=[self._name], storage="file", num_replicas=3)
        await self._move_leader("STREAM", self._name, lambda: self._streams.stream_info(self._name))

    async def add_consumer(self, **settings: object) -> None:
        """Create a consumer that never waits for acknowledgements before it sends more."""
        await self._streams.add_consumer(
            self._name, durable_name=GROUP, max_ack_pending=MAX_ACK_PENDING, ack_wait=600, **settings
        )
        await self._move_leader("CONSUMER", f"{self._name}.{GROUP}", self._consumer)

    async def fill(self, payments: Sequence[Payment]) -> None:
        """Publish a backlog."""
        await windowed(self._connection, self._name, [msgspec.json.encode(each) for each in payments], 1)

    async def until_acknowledged(self) -> None:
        """Wait until the consumer has the acknowledgements of all that it has sent."""

        async def acknowledged() -> bool:
            return not (await self._consumer()).num_ack_pending

        await until(acknowledged, 60, "NATS: storing the acknowledgements")

    async def _consumer(self) -> ConsumerInfo:
        consumer: ConsumerInfo = await self._streams.consumer_info(self._name, GROUP)
        return consumer

    async def _move_leader(
        self, kind: str, name: str, describe: Callable[[], Awaitable[StreamInfo | ConsumerInfo]]
    ) -> None:
        request = msgspec.json.encode({"placement": {"preferred": _FIRST_SERVER}})

        async def moved() -> bool:
            try:
                replicas = (await asyncio.wait_for(describe(), 1)).cluster
                if replicas and replicas.leader == _FIRST_SERVER:
                    return True
                await self._connection.request(f"$JS.API.{kind}.LEADER.STEPDOWN.{name}", request, timeout=1)
            except TimeoutError, NoRespondersError, ServiceUnavailableError:
                pass  # These errors mean that an election is under way.
            return False

        await until(moved, 60, f"NATS: moving the leader of {name}")
