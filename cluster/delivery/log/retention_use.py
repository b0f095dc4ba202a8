"""Measures how much of its topic's retention a record has used, without fetching from the archive."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.storage import partitions, views
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow

#: The bytes behind a record are counted exactly for up to about this many batches, and sampled beyond that.
_SAMPLES = 16


class RetentionUse(NamedTuple):
    """Describes the oldest record that a reader still needs in a partition.

    Attributes:
        is_first: the record is the first that retention has kept.
        size_share: the share of ``retention_bytes`` that the record's batch and all later ones take.
        looked: how many rows were read.
    """

    topic: TopicRow
    partition: int
    offset: int
    is_first: bool
    append_us: int
    size_share: float
    looked: int

    def share(self, now_us: int) -> float:
        """Return the used share of the retention by age or by size, whichever is larger."""
        kept_us = self.topic.retention_ms * 1_000
        return max(self.size_share, (now_us - self.append_us) / kept_us if kept_us else 0.0)


def read_use(reader: Reader, topic: TopicRow, partition: int, offset: int) -> RetentionUse | None:
    """Measure the first kept record from an offset on. Return None if there is none.

    Raises:
        DamagedRowError: a row that is needed is damaged.
    """
    reader = views.waiting_outline(reader)
    state = partitions.read_state(reader, topic.id, partition)
    if state is None or (offset := max(offset, state.start_offset)) >= state.next_offset:
        return None
    row = partitions.require_row(reader, topic.id, partition, offset)
    append_us = partitions.appended_by(reader, state, row)
    if row.chunk is not None:
        # Only the ends of an archived chunk have a known time. Interpolating shows a reader's progress in it.
        append_us -= max(0, append_us - row.chunk.first_append_us) * (row.next_offset - offset) // row.count
    size_share, looked = 0.0, 0
    if topic.retention_bytes:
        # A sum of samples can exceed what the partition holds.
        size, looked = _bytes_from(reader, topic.id, partition, state, row.next_offset)
        size_share = min(row.length + size, state.bytes) / topic.retention_bytes
    return RetentionUse(
        topic, partition, offset, offset == state.start_offset, append_us, size_share, 2 + looked
    )


def _bytes_from(
    reader: Reader, topic_id: int, partition: int, state: PartitionState, offset: int
) -> tuple[int, int]:
    """Estimate the bytes from the start of a batch to the partition's end, and count the rows read."""
    size, looked, end = 0, 0, state.next_offset
    while offset < end:
        row = partitions.require_row(reader, topic_id, partition, offset)
        stop = max(row.next_offset, offset + (end - offset) // (_SAMPLES - looked))
        size, looked, offset = size + row.length * (stop - offset) // row.count, looked + 1, stop
    return size, looked
