"""Defines the rows that say where a batch lies: in a log entry, or in a chunk of the archive."""

from __future__ import annotations

import msgspec

#: To free a mostly unused log entry, its batches are moved to a new entry, where each needs at most this many
#: bytes of metadata. With too low a number, the new entry would seem mostly unused too, and the batches would
#: move forever. The number affects replicated rows, so a change needs a new feature level.
BATCH_OVERHEAD = 192


class ChunkRow(msgspec.Struct, frozen=True, gc=False):
    """Says where a chunk lies, and sums up its index rows."""

    topic_id: int
    partition: int
    base_offset: int
    next_offset: int
    object_number: int
    position: int
    length: int  # The compressed length within the object.
    check: bytes  # The XXH3-128 of the compressed bytes.
    batches: int
    size: int  # The sum of the batches' lengths.
    removed: int  # The number of records that compaction or an erasure has removed.
    first_append_us: int
    last_append_us: int
    min_timestamp_us: int
    max_timestamp_us: int
    running_max_timestamp_us: int
    first_appended_at: int
    last_appended_at: int
    changed_at: int
    digest_before: bytes

    @property
    def records(self) -> int:
        """Return the number of records that are left."""
        return self.next_offset - self.base_offset - self.removed

    @property
    def is_gap(self) -> bool:
        """Tell whether the records were lost and given up."""
        return not self.length

    def __str__(self) -> str:
        return self.describe()

    def describe(self, topic_name: str = "") -> str:
        """Name the chunk's records. The topic's id stands in for a name that is not given."""
        offsets = f"offsets {self.base_offset} to {self.next_offset - 1}"
        return f"topic {topic_name or self.topic_id!r} partition {self.partition} {offsets}"


_Bytes = bytes  # This alias is needed because PartitionState has a field named ``bytes``.


class IndexRow(msgspec.Struct, frozen=True, gc=False):
    """Holds the offsets and times of one batch, and where its bytes lie."""

    base_offset: int
    count: int
    log_index: int  # The index of the log entry that holds the batch's bytes.
    position: int  # This is the batch's byte offset within the value of the journal's row.
    length: int
    append_time_us: int
    min_timestamp_us: int
    max_timestamp_us: int
    running_max_timestamp_us: int  # The latest record time in this and all earlier batches.
    check: int = 0  # The lower half of the batch's XXH3-128, or 0 in rows of format 1.
    topic_id: int = 0
    partition: int = 0
    appended_at: int = 0  # This is the index of the log entry that appended the batch.
    # The partition's digest before this batch. It is empty in rows of feature level 1.
    digest_before: _Bytes = b""
    changed_at: int = 0  # The log index of the row's last rewrite, or 0 if it was never rewritten.
    # Bit i is set if record i was removed and is blank in the batch. This is 0 if ``is_hole`` is true.
    removed: int = 0
    chunk: ChunkRow | None = None  # The chunk of an archived batch, which lies in no log entry.
    # These are the bytes of an archived batch. They are empty in a row that stands for a whole chunk.
    data: _Bytes = b""

    @property
    def next_offset(self) -> int:
        """Return the offset after the batch's last record."""
        return self.base_offset + self.count

    @property
    def is_hole(self) -> bool:
        """Tell whether all records are removed. Such a row has no bytes, and may stand for many batches."""
        return not self.length

    @property
    def is_gap(self) -> bool:
        """Tell whether this hole stands for archived records that were lost and given up."""
        return self.chunk is not None and self.chunk.is_gap

    @property
    def removed_count(self) -> int:
        """Return the number of removed records."""
        if self.chunk is not None and self.length and not self.data:
            return self.chunk.removed
        return self.removed.bit_count() if self.length else self.count

    @property
    def weight(self) -> int:
        """Return the bytes that a move of the batch writes. Its operation names the removed records twice."""
        return self.length + BATCH_OVERHEAD + 2 * ((self.removed.bit_length() + 7) // 8)

    def is_removed(self, offset: int) -> bool:
        """Tell whether the record at one of the row's offsets is removed."""
        return not self.length or bool(self.removed >> (offset - self.base_offset) & 1)
