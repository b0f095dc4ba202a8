"""Looks up the stored facts by which ``holdfast.common.redrives`` decides who gets a redriven copy."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.cluster.delivery.dead_letters.record_format import failed_record_id
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.common import redrives
from holdfast.records import DecodedBatch, Headers
from holdfast.storage import compactions, partitions, topics
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader


class Copy(NamedTuple):
    """Describes a stored copy that has an addressee.

    Attributes:
        failed: the partition and offset of the record that failed; None if its topic is gone.
        compacted: compaction has passed the copy, and the copy's partition lacks the record that failed.
    """

    offset: int
    headers: Headers
    failed: tuple[PartitionKey, int] | None
    compacted: bool


def find_copies(reader: Reader, topic: str, row: IndexRow, batch: DecodedBatch, offsets: range) -> list[Copy]:
    """Return the addressed copies among some records of a batch.

    Raises:
        DamagedRowError: a row is damaged on this node.
    """
    key, found = (row.topic_id, row.partition), []
    clean_below = compactions.read(reader, *key).clean_below
    for offset in offsets:
        headers = batch.headers[offset - row.base_offset]
        if redrives.addressee(topic, headers) is not None:
            failed = _failed_record(reader, headers)
            passed = offset < clean_below and bool(batch.keys[offset - row.base_offset])
            compacted = passed and not (
                failed and failed[0] == key and partitions.has_record(reader, *key, failed[1])
            )
            found.append(Copy(offset, headers, failed, compacted))
    return found


def _failed_record(reader: Reader, headers: Headers) -> tuple[PartitionKey, int] | None:
    failed = failed_record_id(headers)
    topic = None if failed is None else topics.find(reader, failed.topic)
    # If the topic is newer than the failed record, the record came from a deleted topic of the same name.
    if failed is None or topic is None or failed.append_time_us < topic.created_at_us:
        return None
    return (topic.id, failed.partition), failed.offset
