"""Implements a fleet's workers and publishers with Holdfast's client. Each has its own connections."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path

import grpc

import holdfast
from holdfast.chaos.fleet import host
from holdfast.chaos.fleet.messages import Plan
from holdfast.chaos.fleet.shape import PARTITIONS, Group, Shape, has_outbox
from holdfast.outbox import Relay, SqliteOutbox

_RETRY = holdfast.Retry(initial=host.RETRY_SECONDS)
_OUTBOX = SqliteOutbox()


def outbox_key() -> bytes:
    """Return a new idempotency key, as an outbox of the running release makes it."""
    key: bytes = _OUTBOX.row("events", b"", None, None, None, None)["token"]
    return key


async def create_topics(bus: holdfast.Client, shape: Shape) -> None:
    """Create the fleet's topics. They remember idempotency keys, as an outbox requires."""
    await asyncio.gather(
        *(bus.create_topic(name, partitions=PARTITIONS, idempotency_ttl="1h") for name in shape.readers)
    )


class Worker:
    """Runs handlers with the default options, except for their ordering and a short delay of retries."""

    def __init__(self, plan: Plan, name: str, groups: Sequence[Group], handle: host.Handle) -> None:
        self._bus = holdfast.connect(plan.endpoints, name=name)
        for group in groups:
            self._subscribe(group, handle)

    def _subscribe(self, group: Group, handle: host.Handle) -> None:
        @self._bus.subscriber(group.topic, group=group.name, ordering=group.ordering, retry=_RETRY)
        async def work(record: holdfast.Record) -> None:
            place = {"partition": record.partition, "offset": record.offset}
            await handle(group.name, record.value, attempt=record.attempt, **place)

    @property
    def is_ready(self) -> bool:
        return self._bus.worker_status.state.is_ready

    async def run(self) -> None:
        async with self._bus:
            await self._bus.run(signals=False)

    def stop(self, grace: float) -> None:
        self._bus.stop(grace)


class Publisher:
    """Publishes each event with a call of its own. It gets an outbox in SQLite when it first needs one."""

    #: At the default pace, the idle relays of all publishers would take the processors from the brokers.
    _poll_seconds: float | None = 3.0

    def __init__(self, plan: Plan, number: int) -> None:
        self._bus = holdfast.connect(plan.endpoints, name=f"p{number}")
        self._has_keys = plan.has_keys
        self._path = Path(plan.directory, f"outbox-{number}.db")
        self._outbox, self._has_outbox = SqliteOutbox(), asyncio.Event()

    async def connect(self) -> None:
        await self._bus.start()

    async def run(self) -> None:
        await self._has_outbox.wait()
        await Relay(self._bus, self._outbox, self._open, poll=self._poll_seconds).run()

    async def publish(self, topic: str, key: str, value: bytes) -> None:
        await self._bus.publish(
            topic, value, key=key, idempotency_key=outbox_key() if self._has_keys else None
        )

    def gather(self, topic: str, key: str, value: bytes) -> None:
        with self._database:
            self._outbox.put(self._database, topic, value, key=key)
        self._has_outbox.set()

    @cached_property
    def _database(self) -> sqlite3.Connection:
        with self._open() as database:
            self._outbox.create(database)
        return database

    def _open(self) -> sqlite3.Connection:
        database = sqlite3.connect(self._path)
        # A real database has its own disk, and its fsyncs would not block the loop of other services.
        database.execute("PRAGMA synchronous=OFF")
        database.execute("PRAGMA journal_mode=WAL")
        return database


class OutboxPublisher(Publisher):
    """Commits every event to its outbox, whose relay runs at the default pace."""

    _poll_seconds = None

    async def publish(self, topic: str, key: str, value: bytes) -> None:
        self.gather(topic, key, value)


class Clients:
    """Makes the clients of one process."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._idle_channel = grpc.aio.insecure_channel(plan.endpoints[0])  # It never connects.

    def worker(self, name: str, groups: Sequence[Group], handle: host.Handle) -> Worker:
        return Worker(self._plan, name, groups, handle)

    def publisher(self, number: int) -> Publisher:
        return (OutboxPublisher if has_outbox(number) else Publisher)(self._plan, number)

    async def drain_input(self) -> None:
        """Wait for an answer that gRPC gives at once, but queues behind the messages of all channels."""
        await self._idle_channel.wait_for_state_change(grpc.ChannelConnectivity.READY)


if __name__ == "__main__":
    host.main(Clients)
