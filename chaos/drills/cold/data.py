"""Publishes the drill's data: a large topic, a small one that is scattered in it, and idempotency keys."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

import holdfast

LOGS, PAYMENTS, ORDERS, LATER = "logs", "payments", "orders", "later"
PARTITIONS = 10
_RECORDS, _RECORD_BYTES = 32, 8_100
BATCH_BYTES = _RECORDS * _RECORD_BYTES
#: Payment n belongs to customer n modulo this number.
CUSTOMERS = 100
_KEYS_AT_ONCE = 5_000
_REPORTED_BATCHES = 1_000


async def fill(bus: holdfast.Client, batches: int, keys: int, say: Callable[[str], None]) -> None:
    """Create and fill the topics. Every second batch of logs shares its log entry with one payment."""
    for topic in (LOGS, PAYMENTS, LATER):
        await bus.create_topic(topic, partitions=PARTITIONS)
    await bus.create_topic(ORDERS, partitions=1, idempotency_ttl="1d")
    await publish_orders(bus, range(keys))
    say(f"stored {keys:,} idempotency keys")
    values = _noise()
    # One batch is in flight at a time, because the leader would merge several into one entry.
    for number in range(batches):
        async with bus.transaction() as transaction:
            for value in values:
                transaction.publish(LOGS, value, key=f"host-{number}")
            if number % 2:
                transaction.publish(PAYMENTS, values[0][:200], key=customer(number // 2))
        if (number + 1) % _REPORTED_BATCHES == 0:
            say(f"stored {(number + 1) * BATCH_BYTES / 1e6:,.0f} MB")


def customer(payment: int) -> str:
    """Return the key of a payment."""
    return f"customer-{payment % CUSTOMERS}"


async def publish_orders(bus: holdfast.Client, rows: range) -> None:
    """Publish rows with idempotency keys, as the relay of an outbox does."""
    for at in range(0, len(rows), _KEYS_AT_ONCE):
        part = rows[at : at + _KEYS_AT_ONCE]
        await asyncio.gather(*(bus.publish(ORDERS, b"order", idempotency_key=f"row-{row}") for row in part))


async def publish_more(bus: holdfast.Client, batches: int) -> None:
    """Publish large batches to a topic that no step reads."""
    values = _noise()
    for number in range(batches):
        await bus.publish_many(LATER, values, [f"host-{number}"] * len(values))


def _noise() -> list[bytes]:
    chance = random.Random(0)
    return [chance.randbytes(_RECORD_BYTES) for _ in range(_RECORDS)]
