"""One consumer process: a member of both groups."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Sequence

import holdfast
from holdfast import Retry, Transaction
from holdfast.chaos.pipeline import rows
from holdfast.chaos.pipeline.accounts import keep_accounts

_BATCH = 50
_IN_FLIGHT = 400
#: Concurrent calls make the transactions share requests.
_CONCURRENCY = 4


async def consume(endpoints: Sequence[str], database: str = "") -> None:
    """Until SIGTERM; what is under way then may end.

    Args:
        database: a PostgreSQL that has the ledger, as libpq takes it; empty: a topic has it.
    """
    async with holdfast.connect(endpoints, delivery_timeout=60.0) as bus:
        bus.include(_enrich)
        if not database:
            bus.include(_Books(bus).handler())
            await bus.run()
            return
        tasks = [asyncio.ensure_future(bus.run()), asyncio.ensure_future(keep_accounts(bus, database))]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()
        for each in done:
            each.result()


@holdfast.subscriber(
    rows.ORDERS,
    group=rows.ENRICHERS,
    semantics="exactly_once",
    ordering="key",
    concurrency=_CONCURRENCY,
    batch=_BATCH,
    prefetch=_IN_FLIGHT,
    decode=rows.payment_of,
    retry=Retry(attempts=5, initial=0.2, maximum=1.0),
    dead_letter=rows.DEAD,
    create_dead_letter=False,
    ack_timeout=10.0,
)
async def _enrich(payments: list[rows.Payment], records: list[holdfast.Record], tx: Transaction) -> None:
    for payment, record in zip(payments, records, strict=True):
        if rows.is_killer(payment.row) and record.attempt <= rows.KILLS:
            text = f"row {payment.row}, attempt {record.attempt}: the process dies"
            print(text, file=sys.stderr, flush=True)
            os.kill(os.getpid(), signal.SIGKILL)
        if payment.row % rows.FAILS_ONCE == 0 and record.attempt == 1:
            raise RuntimeError("the first attempt fails")
        tx.publish(rows.PAYMENTS, rows.encode(payment), key=rows.key_of(payment))


class _Books:
    """Totals of the partitions this member has, as of the ledger."""

    def __init__(self, bus: holdfast.Client) -> None:
        self._bus = bus
        self._totals: dict[int, dict[str, rows.Totals]] = {}

    def handler(self) -> holdfast.Handler[..., object]:
        decorate = holdfast.subscriber(
            rows.PAYMENTS,
            group=rows.BOOKKEEPERS,
            semantics="exactly_once",
            concurrency=_CONCURRENCY,
            batch=_BATCH,
            prefetch=_IN_FLIGHT,
            decode=rows.payment,
            retry=Retry(initial=0.2, maximum=1.0),
            ack_timeout=10.0,
            on_assigned=self._restore,
        )
        return decorate(self._book)

    async def _restore(self, partitions: list[tuple[str, int]]) -> None:
        """It is complete: what an owner before committed is in the log before the assignment, and nothing
        it tries afterwards is let in.
        """
        for _, partition in partitions:
            totals: dict[str, rows.Totals] = {}
            reading = self._bus.replay(rows.LEDGER, partitions=[partition], linearizable=True)
            async for record in reading:
                entry = rows.entry(record.value)
                totals[entry.tail] = rows.Totals(entry.flights, entry.distance, entry.air_time, entry.cents)
            self._totals[partition] = totals

    async def _book(
        self, payments: list[rows.Payment], records: list[holdfast.Record], tx: Transaction
    ) -> None:
        partition = records[0].partition
        if partition not in self._totals:
            await self._restore([(rows.PAYMENTS, partition)])
        # Known again once it is durable: a commit that fails may have been done.
        totals = self._totals.pop(partition)
        for payment in payments:
            totals[payment.tail] = totals.get(payment.tail, rows.Totals()).and_(payment)
            tx.publish(rows.LEDGER, rows.entry_of(payment, totals[payment.tail]), key=rows.key_of(payment))
        await tx.commit()
        self._totals[partition] = totals
