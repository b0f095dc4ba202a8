"""The rows of many members on NATS JetStream, with nats-py and without a framework's costs.

* The members share a durable pull consumer with explicit acks, as NATS's manual advises for workers.
* Each member pulls continuously, which that manual calls "consume". nats-py offers only ``fetch``, in which
  a member idles between its batches, so the members send their own pull requests.
* A member does not wait for the answer to an ack.
* The consumer limits the attempts. NATS has no dead-letter topic, and no order by key.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager

import msgspec
import nats
from nats.aio.client import Client as Connection
from nats.aio.msg import Msg

from benchmarks.handlers.jetstream import GROUP, Stream
from benchmarks.handlers.rows import Order, Payment, Row, working

#: A member holds up to two such batches, and asks for another whenever it has finished one.
_BATCH = 25
_ORDERS = msgspec.json.Decoder(Order)


@asynccontextmanager
async def application(addresses: Sequence[str], topic: str, row: Row) -> AsyncIterator[_Application]:
    """Connect all members, and create the stream and the consumer."""
    async with AsyncExitStack() as stack:
        connections = [
            await stack.enter_async_context(await nats.connect(f"nats://{addresses[0]}"))
            for _ in range(row.members)
        ]
        stream = Stream(connections[0], topic)
        await stream.create()
        await stream.add_consumer(max_deliver=row.options["retry"].attempts)
        yield _Application(connections, stream, topic, row)


class _Application:
    ordered = False

    def __init__(self, connections: Sequence[Connection], stream: Stream, topic: str, row: Row) -> None:
        self._connections, self._stream, self._row = connections, stream, row
        self._next = f"$JS.API.CONSUMER.MSG.NEXT.{topic}.{GROUP}"

    async def fill(self, payments: Sequence[Payment]) -> None:
        await self._stream.fill(payments)

    @asynccontextmanager
    async def handling(self, see: Callable[[Payment], None]) -> AsyncIterator[None]:
        with ThreadPoolExecutor(len(self._connections)) as threads:
            for connection in self._connections:
                await self._start_member(connection, threads, see)
            yield
            await self._stream.until_acknowledged()

    async def _start_member(
        self, connection: Connection, threads: ThreadPoolExecutor, see: Callable[[Payment], None]
    ) -> None:
        inbox, calls, handle = connection.new_inbox(), itertools.count(1), working(self._row, see)

        async def pull(count: int) -> None:
            await connection.publish(self._next, msgspec.json.encode({"batch": count}), inbox)

        async def take(message: Msg) -> None:
            order = _ORDERS.decode(message.data)
            if self._row.threaded:
                await asyncio.get_running_loop().run_in_executor(threads, handle, order)
            else:
                await handle(order)
            await message.ack()
            if next(calls) % _BATCH == 0:
                await pull(_BATCH)

        await connection.subscribe(inbox, cb=take)
        await pull(2 * _BATCH)
