"""Publishes keyed records to a replica, removes records, and reads what is left."""

from __future__ import annotations

from holdfast.cluster.commands import encode_op
from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.delivery.log.reading import PartitionRef, read_all
from holdfast.records import decode_batch, encode_batch
from holdfast.storage import partitions
from holdfast.v1 import log_pb2


def put(topic_id, *records, partition=0):
    """Frame an append of one batch. A record is "key=value", a tombstone "key=", or "=value"."""
    keys, values = zip(*(record.encode().split(b"=") for record in records), strict=True)
    batch = encode_batch(values, keys, 7)
    op = log_pb2.AppendOp(topic_id=topic_id)
    op.batches.add(
        partition=partition, count=len(keys), length=len(batch), min_timestamp_us=7, max_timestamp_us=7
    )
    return encode_op(log_pb2.Op(append=op), [batch])


def removal(reader, topic_id, *offsets, **options):
    """Draft the removal of records of partition 0."""
    draft = RewriteDraft(**options)
    for row in partitions.index_scan(reader, topic_id, 0, 0):
        draft.remove(reader, row, [at for at in offsets if row.base_offset <= at < row.next_offset])
    return draft


def framed(draft):
    return encode_op(draft.op, draft.batches)


def records(reader, topic_id, partition=0):
    """Return what a replay gives, by offset."""
    found = {}
    for item in read_all(reader, PartitionRef("t", topic_id, partition)):
        batch = decode_batch(item.data)
        for offset in range(item.first, item.last + 1):
            at = offset - item.row.base_offset
            found[offset] = f"{batch.keys[at].decode()}={batch.values[at].decode()}"
    return found
