"""The application on FastStream and NATS JetStream, tuned for speed.

* FastStream does not log, sends no replies, and validates with msgspec instead of pydantic.
* The durable push consumer never waits for acknowledgements before it sends more.
* NATS has no order by key. One task keeps the order, and more tasks do not help a handler that never waits.
* NATS has no transactions. An exactly-once handler awaits a publish with a deduplicating id, and does not
  wait until its acknowledgement is stored. With 16 tasks, that handler keeps no order.
* A reply goes to a second stream, which the caller reads with an ordered consumer, without acknowledgements.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

import msgspec
from fast_depends.msgspec import MsgSpecSerializer
from faststream.nats import JStream, NatsBroker
from nats.aio.client import Client as Connection
from nats.aio.msg import Msg

from benchmarks.handlers.jetstream import GROUP, Stream
from benchmarks.handlers.measuring import Application
from benchmarks.handlers.rows import Payment, Row


@asynccontextmanager
async def application(addresses: Sequence[str], topic: str, row: Row) -> AsyncIterator[Application]:
    """Connect, and create the streams and the consumer."""
    broker = NatsBroker(addresses[0], logger=None, serializer=MsgSpecSerializer())
    try:
        made = _Application(broker, await broker.connect(), topic, row)
        await made.create()
        yield made
    finally:
        await broker.stop()


class _Application:
    def __init__(self, broker: NatsBroker, connection: Connection, topic: str, row: Row) -> None:
        self._broker, self._connection, self._streams = broker, connection, connection.jetstream(timeout=30)
        self._stream = Stream(connection, topic)
        self._topic, self._results, self._row = topic, f"{topic}-results", row
        self._tasks: int = row.options.get("concurrency", 1) if row.exactly_once or row.replies else 1
        self.ordered = self._tasks == 1

    async def create(self) -> None:
        await self._stream.create()
        if self._row.exactly_once or self._row.replies:
            await Stream(self._connection, self._results).create()
        await self._stream.add_consumer(deliver_group=GROUP, deliver_subject=self._connection.new_inbox())

    async def fill(self, payments: Sequence[Payment]) -> None:
        await self._stream.fill(payments)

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

        stream = JStream(self._topic, declare=False)
        subscribe = self._broker.subscriber(
            self._topic, GROUP, stream=stream, max_workers=self._tasks, no_reply=True
        )
        subscribe(answer if self._row.replies else copy if self._row.exactly_once else handle)
        if self._row.replies:
            await self._streams.subscribe(self._results, cb=take_reply, ordered_consumer=True)
        await self._broker.start()
        yield
        await self._stream.until_acknowledged()

    async def results(self) -> list[Payment]:
        count = (await self._streams.stream_info(self._results)).state.messages
        reader = await self._streams.subscribe(self._results, ordered_consumer=True)
        return [msgspec.json.decode((await reader.next_msg(30)).data, type=Payment) for _ in range(count)]
