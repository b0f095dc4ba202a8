"""Tells whether retention or the archive will soon take a batch, so that a move would be pointless."""

from __future__ import annotations

from holdfast.cluster.names import AUDIT_TOPIC
from holdfast.storage import partitions, topics
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader

#: Compaction waits for a batch to expire, instead of moving it, only in the last quarter of the batch's life.
#: This keeps the unfreed space proportional to the topic's size, however short the retention is.
_LAST_PART = 4


def expires_soon(reader: Reader, row: IndexRow, now_us: int, within_us: int) -> bool:
    """Tell whether a batch is expected to be dropped within a time, and is near the end of its life."""
    topic = topics.read(reader, row.topic_id)
    state = partitions.read_state(reader, row.topic_id, row.partition)
    if topic is None or state is None:
        return True
    if topic.name == AUDIT_TOPIC:
        return False  # Some audit records outlive their retention, so their expiry cannot be predicted.
    appended_us = partitions.appended_by(reader, state, row)
    life_us = 1_000 * topic.retention_ms
    if life_us and appended_us + life_us - now_us <= min(within_us, life_us // _LAST_PART):
        return True
    # `abs` excludes a batch that is long overdue for the archive. Such a batch may not leave soon, because
    # the archive is failing or is waiting for more records.
    if topic.archive_after_ms and abs(appended_us + 1_000 * topic.archive_after_ms - now_us) < within_us:
        return True
    if not topic.retention_bytes or not state.bytes:
        return False
    # Under a size limit, a batch lives for as long as the partition takes to fill at its past rate.
    first = partitions.index_at(reader, row.topic_id, row.partition, state.start_offset) or row
    span_us = state.last_append_us - partitions.appended_by(reader, state, first)
    life_us = span_us * topic.retention_bytes // state.bytes
    if state.bytes > topic.retention_bytes and appended_us + life_us <= state.last_append_us:
        return True
    # `abs` excludes a batch whose estimated expiry is long past. Publishing must have slowed down in that
    # case, so the batch may stay forever.
    return abs(appended_us + life_us - now_us) < min(within_us, life_us // _LAST_PART)
