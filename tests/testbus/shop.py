"""A program as users write them: a client of its own, handlers that publish."""

from __future__ import annotations

from dataclasses import dataclass

import holdfast
from holdfast import Record, Retry, Transaction

#: Nobody is there, and nobody is to be asked.
bus = holdfast.connect("broker.invalid:7450")


@dataclass
class Order:
    id: int
    cents: int


@dataclass
class Invoice:
    order: int


@bus.subscriber(
    "orders", group="billing", retry=Retry(attempts=2, initial=60, jitter=0), dead_letter="orders.dead"
)
async def bill(order: Order, record: Record) -> None:
    if order.cents > 1_000:
        bus.send("audit", f"order {order.id}", key=record.key)  # not waited for
    await bus.publish("invoices", Invoice(order.id), key=record.key)


@bus.subscriber("invoices", group="totals", semantics="exactly_once")
async def total(invoice: Invoice, tx: Transaction) -> None:
    tx.publish("totals", invoice)


async def prepare() -> None:
    """What the program does before it begins."""
    for name in ("orders", "invoices", "totals", "audit"):
        await bus.create_topic(name, partitions=2, if_not_exists=True)
