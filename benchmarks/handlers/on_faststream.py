"""The application on FastStream and NATS JetStream, tuned for speed.

* FastStream does not log, sends no replies, and validates with msgspec instead of pydantic.
* One server leads both streams and the consumer, and the client connects to it. No message takes a detour.
* The durable push consumer never waits for acknowledgements before it sends more.
* NATS has no order by key. One task keeps the order, and more tasks do not help a handler that never waits.
* NATS has no transactions. An exactly-once handler awaits a publish with a deduplicating id, and does not
  wait until its acknowledgement is stored. With 16 tasks, that handler keeps no order.
* A reply goes to a second stream, which the caller reads with an ordered consumer, without acknowledgements.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager

import msgspec
from fast_depends.msgspec import MsgSpecSerializer
from faststream.nats import JStream, NatsBroker
from nats.aio.client import Client as Connection
from nats.aio.msg import Msg
from nats.errors import NoRespondersError
from nats.js.api import ConsumerInfo, StreamInfo
from nats.js.errors import ServiceUnavailableError

from benchmarks.handlers.measuring import Application
from benchmarks.handlers.rows import Payment, Row
from benchmarks.peers.nats_client import MAX_ACK_PENDING
from benchmarks.peers.nats_streams import windowed
from benchmarks.peers.processes import until
from benchmarks.peers.system import Cluster

_FIRST_SERVER = "n0"
_GROUP = "workers"


@asynccontextmanager
async def application(cluster: Cluster, topic: str, row: Row) -> AsyncIterator[Application]:
    """Connect, and create the streams and the consumer."""
    broker = NatsBroker(cluster.addresses()[0], logger=None, serializer=MsgSpecSerializer())
    try:
        made = _Application(broker, await broker.connect(), topic, row)
        await made.create()
        yield made
    finally:
        await broker.stop()


class _Application:
    def __init__(self, broker: NatsBroker, connection: Connection, topic: str, row: Row) -> None:
        self._broker, self._connection, self._streams = broker, connection, connection.jetstream(timeout=30)
        self._topic, self._results, self._row = topic, f"{topic}-results", row
        self._tasks: int = row.options.get("concurrency", 1) if row.exactly_once or row.replies else 1
        self.ordered = self._tasks == 1

    async def create(self) -> None:
        await self._create_stream(self._topic)
        if self._row.exactly_once or self._row.replies:
            await self._create_stream(self._results)
        await self._streams.add_consumer(
            self._topic,
            durable_name=_GROUP,
            deliver_group=_GROUP,
            deliver_subject=self._connection.new_inbox(),
            max_ack_pending=MAX_ACK_PENDING,
            ack_wait=600,
        )
        await self._move_leader("CONSUMER", f"{self._topic}.{_GROUP}", self._consumer)

    async def fill(self, payments: Sequence[Payment]) -> None:
        await windowed(self._connection, self._topic, [msgspec.json.encode(each) for each in payments], 1)

    async def publish(self, payment: Payment) -> None:
        await self._broker.publish(payment, self._topic, stream=self._topic, timeout=30)

    @asynccontextmanager
    async def handling(self, see: Callable[[Payment], None]) -> AsyncIterator[None]:
        async def handle(payment: Payment) -> None:
            see(payment)

        async def copy(payment: Payment) -> None:
            headers = {"Nats-Msg-Id": str(payment.number)}
            await self._broker.publish(payment, self._results, headers, stream=self._results, timeout=30)
            see(payment)

        async def answer(payment: Payment) -> None:
            await self._broker.publish(payment, self._results, stream=self._results, timeout=30)

        async def take_reply(message: Msg) -> None:
            see(msgspec.json.decode(message.data, type=Payment))

        async def acknowledged() -> bool:
            return not (await self._consumer()).num_ack_pending

        stream = JStream(self._topic, declare=False)
        subscribe = self._broker.subscriber(
            self._topic, _GROUP, stream=stream, max_workers=self._tasks, no_reply=True
        )
        subscribe(answer if self._row.replies else copy if self._row.exactly_once else handle)
        if self._row.replies:
            await self._streams.subscribe(self._results, cb=take_reply, ordered_consumer=True)
        await self._broker.start()
        yield
        await until(acknowledged, 60, "NATS: storing the acknowledgements")

    async def results(self) -> list[Payment]:
        count = (await self._streams.stream_info(self._results)).state.messages
        reader = await self._streams.subscribe(self._results, ordered_consumer=True)
        return [msgspec.json.decode((await reader.next_msg(30)).data, type=Payment) for _ in range(count)]

    async def _consumer(self) -> ConsumerInfo:
        consumer: ConsumerInfo = await self._streams.consumer_info(self._topic, _GROUP)
        return consumer

    async def _create_stream(self, name: str) -> None:
        await self._streams.add_stream(name=name, subjects=[name], storage="file", num_replicas=3)
        await self._move_leader("STREAM", name, lambda: self._streams.stream_info(name))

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
            except (TimeoutError, NoRespondersError, ServiceUnavailableError):
                pass  # These errors mean that an election is under way.
            return False

        await until(moved, 60, f"NATS: moving the leader of {name}")
