"""The application on Holdfast. All options that a row does not name have their defaults."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

import holdfast
from benchmarks.handlers.measuring import Application
from benchmarks.handlers.rows import Payment, Row, working


@asynccontextmanager
async def application(addresses: Sequence[str], topic: str, row: Row) -> AsyncIterator[Application]:
    """Connect all members, and create the topics. Busy members find their group, as on NATS."""
    async with AsyncExitStack() as stack:
        members = [await stack.enter_async_context(holdfast.connect(addresses)) for _ in range(row.members)]
        await members[0].create_topic(topic, partitions=3)
        if row.exactly_once:
            await members[0].create_topic(f"{topic}-results", partitions=1)
        if row.busy:
            await _create_group(members[0], topic, row)
        yield _Application(members, topic, row)


async def _create_group(bus: holdfast.Client, topic: str, row: Row) -> None:
    options = {name: row.options[name] for name in ("ordering", "retry", "dead_letter")}
    await bus.create_topic(options["dead_letter"], partitions=1, if_not_exists=True)
    await bus.create_group(topic, holdfast.GroupDefinition(topics=[topic], start="earliest", **options))


class _Application:
    def __init__(self, members: Sequence[holdfast.Client], topic: str, row: Row) -> None:
        self._members, self._bus = members, members[0]
        self._topic, self._results, self._row = topic, f"{topic}-results", row
        self.ordered = row.options.get("ordering") != "none"

    async def fill(self, payments: Sequence[Payment]) -> None:
        await self._bus.publish_many(self._topic, payments, [payment.key for payment in payments])

    async def publish(self, payment: Payment) -> None:
        if self._row.replies:
            self._see(await self._bus.request(self._topic, payment, payment.key, reply=Payment, timeout=30))
        else:
            await self._bus.publish(self._topic, payment, key=payment.key)

    @asynccontextmanager
    async def handling(self, see: Callable[[Payment], None]) -> AsyncIterator[None]:
        async def handle(payment: Payment) -> None:
            see(payment)

        async def copy(payment: Payment, tx: holdfast.Transaction) -> None:
            tx.publish(self._results, payment, key=payment.key)
            see(payment)

        async def answer(payment: Payment) -> Payment:
            return payment

        self._see = see
        handler = answer if self._row.replies else copy if self._row.exactly_once else handle
        async with asyncio.TaskGroup() as tasks:
            for bus in self._members:
                subscribe = bus.subscriber(
                    self._topic, group=self._topic, start="earliest", **self._row.options
                )
                subscribe(working(self._row, see) if self._row.busy else handler)
                tasks.create_task(bus.run(signals=False))
            yield
            for bus in self._members:
                bus.stop()

    async def results(self) -> list[Payment]:
        batches = self._bus.replay_batches(self._results)
        return [Payment(**json.loads(value)) async for batch in batches for value in batch.values]
