"""Finds where a partition's chain of digests continues after retention has removed its first batches."""

from __future__ import annotations

from holdfast.storage import partitions, views
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Reader

#: The digest of a partition before its first batch.
EMPTY_DIGEST = bytes(16)


def digest_before(r: Reader, topic_id: int, partition: int, state: PartitionState) -> bytes:
    """Return the partition's digest before its first remaining batch. It is empty if unknown.

    Raises:
        DamagedRowError: the batch's index row is damaged or missing.
    """
    if state.start_offset == 0:
        return EMPTY_DIGEST
    if state.start_offset == state.next_offset:
        return state.digest
    row = partitions.require_row(views.waiting_outline(r), topic_id, partition, state.start_offset)
    return row.digest_before
