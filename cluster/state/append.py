"""Applies AppendOp, which stores batches in the partitions of one topic atomically.

Checking and storing are separate steps, so that an operation which does more than append can finish all its
checks before it writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import xxhash

from holdfast.cluster.state.catalog import no_such_partition, partition_state
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.idempotency import check_idempotency_keys, store_idempotency_entries
from holdfast.cluster.state.limits import UPGRADE_REMEDY
from holdfast.cluster.state.schemas import check_revision
from holdfast.cluster.state.sequences import Duplicate, advance, check_sequence
from holdfast.common.feature_levels import WIDE_LIMITS
from holdfast.errors import InvalidArgumentError, LimitExceededError, MalformedBatchError
from holdfast.storage import partitions, producers
from holdfast.storage.batch_rows import BATCH_OVERHEAD
from holdfast.storage.journal import ROW_HEADER
from holdfast.storage.partitions import PartitionState
from holdfast.storage.producers import ProducerRow
from holdfast.v1 import bus_pb2, log_pb2

if TYPE_CHECKING:
    from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

_MAX_PRODUCER_ID = (1 << 63) - 1
_hash_batch = xxhash.xxh3_128_intdigest


#: This holds a checked batch, its start in the entry, its partition's state, its producer's row, and its
#: earlier position if it is a duplicate. It is a plain tuple for speed, because an entry may hold a thousand
#: batches.
_Batch = tuple[log_pb2.AppendBatch, int, PartitionState, ProducerRow | None, Duplicate | None]
#: The checked batches of an append, and whether any of their records has an idempotency key.
Checked = tuple[list[_Batch], bool]


def apply_append(
    context: EntryContext, op: log_pb2.AppendOp, blob_start: int, blob_length: int
) -> log_pb2.OpResult:
    """Store the batches, which lie one after the other in the entry's blob.

    Raises:
        HoldfastError: the append was refused, and nothing was written.
        StorageError: the store failed.
    """
    checked = check_append(context, op, blob_start, blob_length)
    check_revision(context.catalog.topic(context.w, op.topic_id), op.schema_revision)
    result = log_pb2.OpResult()
    store_append(context, op, checked, result.append.acks)
    return result


def store_append(
    context: EntryContext,
    op: log_pb2.AppendOp,
    checked: Checked,
    acks: RepeatedCompositeFieldContainer[bus_pb2.PartitionAck],
) -> None:
    """Store the batches that ``check_append`` accepted, and add their positions to ``acks``.

    Other appends of the same operation may be stored in between, those to the
    same partitions included, as long as they have no producer.

    Raises:
        StorageError: the store failed.
    """
    w, index, time_us, entry, catalog = (
        context.w,
        context.index,
        context.time_us,
        context.entry,
        context.catalog,
    )
    appended_at = index if context.level > 1 else 0
    states, touch = catalog.states, context.touched.add
    topic_id, producer_id, epoch = op.topic_id, op.producer_id, op.producer_epoch
    add_ack = acks.add
    allowed, keyed = checked
    for batch, start, known, producer, duplicate in allowed:
        partition, count, length = batch.partition, batch.count, batch.length
        if duplicate is not None:
            add_ack(
                partition=partition,
                base_offset=duplicate.base_offset,
                count=count,
                append_time_us=duplicate.append_time_us,
                duplicate=True,
            )
            continue
        key = (topic_id, partition)
        # The cached state is newer than ``known`` if another append of this operation was stored since.
        state = states.get(key, known)
        base_offset = state.next_offset
        after = partitions.append_batch(
            w,
            topic_id,
            partition,
            state,
            log_index=index,
            position=ROW_HEADER + start,
            length=length,
            count=count,
            append_time_us=time_us,
            min_ts=batch.min_timestamp_us,
            max_ts=batch.max_timestamp_us,
            batch_hash=_hash_batch(entry[start : start + length]),
            appended_at=appended_at,
        )
        states[key] = after
        touch(key)
        context.stored += 1
        context.stored_weight += length + BATCH_OVERHEAD
        # This time can be later than the entry's time, because a partition's append times never go back.
        stored_us = after.last_append_us
        if producer_id:
            row = advance(producer, epoch, batch.base_sequence, count, base_offset, stored_us)
            producers.write(w, topic_id, partition, producer_id, row)
            catalog.remember_producer(topic_id, partition, producer_id, row)
        add_ack(partition=partition, base_offset=base_offset, count=count, append_time_us=stored_us)
    if keyed:
        store_idempotency_entries(context, catalog.topic(w, topic_id), op, acks[-len(op.batches) :])


def check_append(context: EntryContext, op: log_pb2.AppendOp, blob_start: int, blob_length: int) -> Checked:
    """Check an append without writing, and return the input for ``store_append``.

    Args:
        blob_start: where the append's consecutive batches begin within the entry.
        blob_length: the exact total length of the batches.

    Raises:
        HoldfastError: the append is refused.
    """
    w, limits, catalog = context.w, context.limits, context.catalog
    topic_id, producer_id, epoch, batches = op.topic_id, op.producer_id, op.producer_epoch, op.batches
    topic = catalog.topic(w, topic_id)
    states, partition_count = catalog.states, topic.partitions
    if producer_id > _MAX_PRODUCER_ID:
        raise InvalidArgumentError("a producer id has at most 63 bits", metadata={"field": "producer_id"})
    if not 0 < len(batches) <= limits.max_batches_per_append:
        raise InvalidArgumentError(
            f"{len(batches)} batches; 1 to {limits.max_batches_per_append} allowed",
            metadata={"field": "batches"},
        )
    start = blob_start
    seen: set[int] = set()
    newcomers = 0
    keyed = False
    checked: list[_Batch] = []
    for batch in batches:
        partition, count, length = batch.partition, batch.count, batch.length
        if partition >= partition_count:
            raise no_such_partition(topic, partition)
        if partition in seen:
            raise InvalidArgumentError(
                f"two batches for partition {partition}: one is allowed", metadata={"field": "batches"}
            )
        seen.add(partition)
        if not count or not length or batch.min_timestamp_us > batch.max_timestamp_us:
            raise MalformedBatchError("a batch without records, bytes or a span of time")
        state = states.get((topic_id, partition)) or partition_state(w, topic, partition)
        producer = duplicate = None
        if producer_id:
            producer = catalog.producer(w, topic_id, partition, producer_id)
            duplicate = check_sequence(producer, epoch, batch.base_sequence, count)
            newcomers += producer is None
        if batch.marks:
            keyed = True
        checked.append((batch, start, state, producer, duplicate))
        start += length
    if start != blob_start + blob_length:
        raise MalformedBatchError(f"batches of {start - blob_start} bytes in a blob of {blob_length}")
    if newcomers and producers.count(w) + newcomers > limits.max_producers:
        raise LimitExceededError(
            f"{limits.max_producers} idempotent producers are known, which is the limit; "
            + producers_remedy(context.level),
            metadata={"limit": str(limits.max_producers)},
        )
    if keyed:
        check_idempotency_keys(context, topic, op)
    return checked, keyed


def producers_remedy(level: int) -> str:
    """Return the advice for the error that the cluster has too many producers."""
    return UPGRADE_REMEDY if level < WIDE_LIMITS.level else "lower the brokers' maintenance.producer_idle_ms"
