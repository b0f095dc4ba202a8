"""Collects the archived chunks from which one step of an erasure removes records."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from msgspec.structs import replace

from holdfast.cluster.compaction.draft import blanked, removed_bits
from holdfast.records import DecodedBatch
from holdfast.storage import chunks, journal, partitions, rewrites
from holdfast.storage.batch_rows import ChunkRow, IndexRow
from holdfast.storage.port import Reader

#: A draft is limited to this size, because it holds its chunks in memory and uploads them as one object.
_MAX_BYTES, _MAX_CHUNKS = 8 << 20, 64


class ChunkDraft:
    """Holds the new content of chunks. The caller uploads it, and the step then swaps the chunks' rows.

    Attributes:
        removed: the number of records that the swap removes.
    """

    def __init__(self) -> None:
        self.removed = 0
        #: This maps each stored chunk to the new index rows of its batches, by base offset.
        self._rows: dict[ChunkRow, dict[int, IndexRow]] = {}
        self._bytes = 0

    def __bool__(self) -> bool:
        return bool(self._rows)

    @property
    def replaced(self) -> list[ChunkRow]:
        """Return the stored chunks, in the order of ``pack``."""
        return list(self._rows)

    def accepts(self, row: IndexRow) -> bool:
        """Tell whether the step may go on to a row. A step never changes both chunks and local batches."""
        if not self or row.chunk in self._rows:
            return True
        return row.chunk is not None and self._bytes < _MAX_BYTES and len(self._rows) < _MAX_CHUNKS

    def remove(self, reader: Reader, row: IndexRow, offsets: Iterable[int], batch: DecodedBatch) -> None:
        """Remove records of an archived row that was read in this snapshot.

        Raises:
            NotLoadedError: the row's chunk is not in the cache; nothing was added.
        """
        chunk = row.chunk
        if chunk is None:
            raise ValueError(f"the batch at offset {row.base_offset} is not archived")
        if chunk not in self._rows:
            stored = partitions.index_scan(reader, row.topic_id, row.partition, chunk.base_offset)
            self._rows[chunk] = {each.base_offset: each for each in islice(stored, chunk.batches)}
            self._bytes += chunk.size
        # The log index that this step will get is not known yet. The next index to be applied serves instead,
        # because it is higher than the index of every earlier change.
        changed_at = journal.read_meta(reader).applied_index + 1
        new = replace(row, removed=removed_bits(row, offsets), changed_at=changed_at)
        if new.removed_count == row.count:
            new = replace(rewrites.as_hole(new), data=b"")
        else:
            data = blanked(batch, new)
            new = replace(new, data=data, length=len(data), check=partitions.check_of(data))
        self._rows[chunk][row.base_offset] = new
        self.removed += new.removed_count - row.removed_count

    def pack(self) -> list[chunks.Packed]:
        """Encode the new chunks."""
        return [chunks.pack(list(rows.values())) for rows in self._rows.values()]
