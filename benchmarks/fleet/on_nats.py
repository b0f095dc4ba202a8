"""Implements a fleet's workers and publishers with nats-py. Each has its own connection.

A topic is a stream of three replicas. A group is a durable push consumer, which its members share as a queue
group. That is the cheapest way to consume in Python, but it keeps no order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import nats
import nats.errors
from nats.aio.client import Client as Connection
from nats.aio.msg import Msg
from nats.js import api

from holdfast.chaos.fleet import host
from holdfast.chaos.fleet.messages import Plan
from holdfast.chaos.fleet.shape import Group, Shape

#: A job can wait in its worker behind other jobs, and must not be delivered again meanwhile.
_ACK_WAIT_SECONDS = 600
#: Holdfast's client waits as long for the answer to a publish.
_PUBLISH_SECONDS = 30
_CREATING_AT_ONCE = 8
_CREATION_ATTEMPTS = 10


async def _connect(endpoints: Sequence[str]) -> Connection:
    """Connect to a random server. The streams' leaders are spread over the servers, so none is better."""
    return await nats.connect([f"nats://{address}" for address in endpoints], connect_timeout=10)


def _consumer(group: Group) -> api.ConsumerConfig:
    return api.ConsumerConfig(
        durable_name=group.name,
        deliver_subject=f"deliver.{group.name}",
        deliver_group=group.name,
        ack_wait=_ACK_WAIT_SECONDS,
    )


async def create_streams(endpoints: Sequence[str], shape: Shape) -> None:
    """Create the fleet's streams and consumers."""
    connection, room = await _connect(endpoints), asyncio.Semaphore(_CREATING_AT_ONCE)
    jetstream = connection.jetstream()

    async def create(topic: str, groups: Sequence[Group]) -> None:
        async with room:
            await _insist(partial(jetstream.add_stream, name=topic, subjects=[topic], num_replicas=3))
            for group in groups:
                await _insist(partial(jetstream.add_consumer, topic, _consumer(group)))

    try:
        await asyncio.gather(*(create(topic, groups) for topic, groups in shape.readers.items()))
    finally:
        await connection.close()


async def _insist(create: Callable[[], Awaitable[object]]) -> None:
    """Repeat a request that times out, as it does while its new stream or consumer elects a leader."""
    for _ in range(_CREATION_ATTEMPTS - 1):
        try:
            await create()
        except nats.errors.TimeoutError:
            continue
        return
    await create()


class Worker:
    """Handles one message of each group at a time, and waits for no answer to its acks."""

    def __init__(self, endpoints: Sequence[str], groups: Sequence[Group], handle: host.Handle) -> None:
        self.is_ready = False
        self._endpoints, self._groups, self._handle = endpoints, groups, handle
        self._stopped = asyncio.Event()

    async def run(self) -> None:
        connection = await _connect(self._endpoints)
        for group in self._groups:
            await connection.jetstream().subscribe_bind(
                group.topic, _consumer(group), group.name, partial(self._work, group), manual_ack=True
            )
        await connection.flush()
        self.is_ready = True
        await self._stopped.wait()
        await connection.drain()

    async def _work(self, group: Group, message: Msg) -> None:
        attempt, offset = message.metadata.num_delivered, message.metadata.sequence.stream
        try:
            await self._handle(group.name, message.data, attempt=attempt, partition=0, offset=offset)
        except host.PlannedError:
            await message.nak(delay=host.RETRY_SECONDS)
        else:
            await message.ack()

    def stop(self, grace: float) -> None:
        """Drain the connection, which has a time limit of its own."""
        self._stopped.set()


class Publisher:
    """Publishes each event with a request of its own."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._endpoints = endpoints

    async def connect(self) -> None:
        self._jetstream = (await _connect(self._endpoints)).jetstream(timeout=_PUBLISH_SECONDS)

    async def run(self) -> None:
        """Return at once, because the connection runs its own tasks."""

    async def publish(self, topic: str, key: str, value: bytes) -> None:
        await self._jetstream.publish(topic, value)


class Clients:
    """Makes the clients of one process."""

    def __init__(self, plan: Plan) -> None:
        self._endpoints = plan.endpoints

    def worker(self, name: str, groups: Sequence[Group], handle: host.Handle) -> Worker:
        return Worker(self._endpoints, groups, handle)

    def publisher(self, number: int) -> Publisher:
        return Publisher(self._endpoints)

    async def drain_input(self) -> None:
        """Return at once, because the event loop itself reads the sockets."""


if __name__ == "__main__":
    host.main(Clients)
