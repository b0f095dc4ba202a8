"""Gives a fleet's topics the idempotency keys that many earlier events have left behind."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import holdfast
from holdfast.chaos.fleet.on_holdfast import outbox_key
from holdfast.chaos.fleet.shape import Shape

_KEYS_AT_ONCE = 5_000
_REPORTED_KEYS = 100_000
_POLL_SECONDS = 0.2
_EXPIRY_SECONDS = 120


async def store_keys(
    bus: holdfast.Client, shape: Shape, keys: int, say: Callable[[str], None]
) -> dict[str, bytes]:
    """Publish records with an outbox's keys, evenly to the topics of events, and let the records expire.

    The keys stay, and the fleet's groups find their topics empty. Return the oldest key of each topic.
    """
    topics = sorted({feed.topic for feed in shape.feeds("events")})
    oldest: dict[str, bytes] = {}
    for first in range(0, keys, _KEYS_AT_ONCE):
        numbers = range(first, min(first + _KEYS_AT_ONCE, keys))
        # A topic gets its keys in one stretch, because large requests are far quicker than small ones.
        records = [(topics[number * len(topics) // keys], outbox_key()) for number in numbers]
        await asyncio.gather(*(bus.publish(topic, b"", idempotency_key=key) for topic, key in records))
        oldest = dict(reversed(records)) | oldest
        if numbers.stop % _REPORTED_KEYS == 0 or numbers.stop == keys:
            say(f"stored {numbers.stop:,} idempotency keys")
    await asyncio.gather(*(bus.change_topic(topic, retention="1s") for topic in topics))
    async with asyncio.timeout(_EXPIRY_SECONDS):
        for topic in topics:
            while any(each.records for each in (await bus.topic(topic)).partition_info):
                await asyncio.sleep(_POLL_SECONDS)
    await asyncio.gather(*(bus.change_topic(topic, retention_ms=0) for topic in topics))
    return oldest


async def count_forgotten(bus: holdfast.Client, keys: dict[str, bytes]) -> int:
    """Repeat a key of each topic, and count those that the brokers take for new."""
    acks = await asyncio.gather(
        *(bus.publish(topic, b"", idempotency_key=key) for topic, key in keys.items())
    )
    return sum(not ack.duplicate for ack in acks)
