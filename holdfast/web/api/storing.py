"""Stores the records of one request, by the cheapest call of the client that can do it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from msgspec import Struct

from holdfast import Ack, Client, Delayed
from holdfast.web.api.bodies import invalid
from holdfast.web.api.json_limits import MAX_HEADERS
from holdfast.web.api.records import NewRecord
from holdfast.web.refusals import check_limit

#: A large request is published in parts, one after the other, each with its own timeout. A part is full when
#: its number of records plus its number of headers reaches this limit.
MAX_IN_FLIGHT = 20_000


class Range(Struct):
    """Records at consecutive offsets of one partition."""

    partition: int
    offset: int
    count: int


class DelayedRecord(Struct):
    """A record that the cluster appends to the topic when it is due."""

    topic: str
    name: str
    due_at: datetime


class PublishedBatch(Struct, omit_defaults=True):
    """Where the records are stored. `duplicates` of them had been stored before under their keys.

    For a body of JSON lines, `not_json` has the numbers of the lines that are stored but are not JSON.
    """

    topic: str
    count: int
    duplicates: int
    ranges: list[Range]
    delayed: list[DelayedRecord]
    not_json: list[int] = []


async def store_one(bus: Client, topic: str, record: NewRecord) -> Ack | DelayedRecord:
    """Publish or delay one record, and return where it is."""
    acks, delayed = await _store_each(bus, topic, [record], atomic=False)
    return acks[0] if acks else delayed[0]


async def store_many(
    bus: Client, topic: str, records: Sequence[NewRecord], *, atomic: bool, shares_key: bool
) -> PublishedBatch:
    """Publish or delay records in their order. With `atomic`, all are stored or none.

    Args:
        shares_key: the records' idempotency keys come from one key of the request.
    """
    if not records or (not atomic and all(map(_is_plain, records))):
        values = [record.stored_value() for record in records]
        return await store_columns(bus, topic, values, [record.stored_key() for record in records])
    acks, delayed = await _store_each(bus, topic, records, atomic=atomic, shares_key=shares_key)
    duplicates = sum(ack.duplicate for ack in acks)
    return PublishedBatch(topic, len(records), duplicates, _to_ranges(acks), delayed)


async def store_columns(
    bus: Client, topic: str, values: Sequence[bytes], keys: Sequence[bytes | str | None]
) -> PublishedBatch:
    """Publish records that have only a value and a key."""
    if not values:
        await bus.topic(topic)
    summary = await bus.publish_many(topic, values, keys if any(keys) else None)
    ranges = [Range(ack.partition, ack.base_offset, ack.count) for ack in summary.acks]
    return PublishedBatch(topic, summary.count, 0, ranges, [])


async def _store_each(
    bus: Client, topic: str, records: Sequence[NewRecord], *, atomic: bool, shares_key: bool = False
) -> tuple[Sequence[Ack], list[DelayedRecord]]:
    # All records are checked before the first one is sent.
    values = [each.stored_value() for each in records]
    delays = [_is_delayed(record) for record in records]
    # A mix of records with and without idempotency keys stays in order only within a transaction.
    is_mixed = len({record.idempotency_key is None for record in records}) > 1
    if not (atomic or is_mixed or any(delays)):
        acks: list[Ack] = []
        unsent = zip(records, values, strict=True)
        while len(acks) < len(records):
            acks += await _publish_some(bus, topic, unsent)
        return acks, []
    # Limit the headers, because a transaction keeps all its records and their headers in memory at once.
    check_limit("headers in a transaction", sum(len(each.headers or ()) for each in records), MAX_HEADERS)
    async with bus.transaction(refuse_partial_repeat=atomic and shares_key) as transaction:
        for record, value, is_delayed in zip(records, values, delays, strict=True):
            key, headers = record.stored_key(), record.stored_headers()
            if is_delayed:
                transaction.publish_later(
                    topic, value, key, headers=headers, delay=record.delay, at=record.at, name=record.name
                )
            else:
                transaction.publish(
                    topic,
                    value,
                    key,
                    headers=headers,
                    timestamp=record.timestamp,
                    idempotency_key=record.idempotency_key,
                )
    return transaction.result.acks, [_describe(each) for each in transaction.result.delayed]


async def _publish_some(bus: Client, topic: str, unsent: Iterator[tuple[NewRecord, bytes]]) -> list[Ack]:
    """Publish the next records with their values, and wait for them."""
    futures = []
    in_flight = 0
    try:
        for record, value in unsent:
            headers = record.stored_headers()
            futures.append(
                bus.publish(
                    topic,
                    value,
                    record.stored_key(),
                    headers=headers,
                    timestamp=record.timestamp,
                    idempotency_key=record.idempotency_key,
                )
            )
            in_flight += 1 + len(headers)
            if in_flight >= MAX_IN_FLIGHT:
                break
    finally:
        # Even after an error, wait for all publishes, so that none is in flight when the response is sent.
        await asyncio.gather(*futures, return_exceptions=True)
    return [future.result() for future in futures]


def _is_plain(record: NewRecord) -> bool:
    options = (record.headers, record.timestamp, record.idempotency_key, record.delay, record.at, record.name)
    return options.count(None) == len(options)


def _is_delayed(record: NewRecord) -> bool:
    if record.delay is None and record.at is None:
        if record.name is not None:
            raise invalid("name", "names a delayed record, so it needs delay or at")
        return False
    if record.idempotency_key is not None:
        raise invalid(
            "idempotency_key", "does not apply to a delayed record; a repeat of its `name` replaces it"
        )
    if record.timestamp is not None:
        raise invalid("timestamp", "does not apply to a delayed record, which is stamped with its due time")
    return True


def _describe(delayed: Delayed) -> DelayedRecord:
    return DelayedRecord(delayed.topic, delayed.name, delayed.due_at)


def _to_ranges(acks: Iterable[Ack]) -> list[Range]:
    ranges: list[Range] = []
    for ack in sorted(acks):
        last = ranges[-1] if ranges else None
        if last is not None and (last.partition, last.offset + last.count) == (ack.partition, ack.offset):
            last.count += 1
        else:
            ranges.append(Range(ack.partition, ack.offset, 1))
    return ranges
