"""Gives a restore the chunks of archived records. It reads the backup, and never the old archive."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import IO

from msgspec.structs import replace

from holdfast.backup_format.catalog import Catalog, DamagedFileError
from holdfast.backup_format.objects import damaged_object
from holdfast.cluster.commands import decode_entry
from holdfast.errors import StorageError
from holdfast.storage import archive, chunks, partitions, rewrites, topics
from holdfast.storage.batch_rows import ChunkRow, IndexRow
from holdfast.storage.chunks import DamagedChunkError, Packed
from holdfast.storage.port import Reader

#: Several chunks are cached, because a search for copies also reads the chunks of the originals.
_CACHED_CHUNKS = 16


class ArchivedChunks:
    """Finds the bytes of chunks, in the backup's objects or among those that the restore has packed.

    Args:
        spool: a temporary file for the chunks that the restore packs.

    Attributes:
        rows: the ``ChunkSource`` of the restored store.
    """

    def __init__(self, catalog: Catalog, spool: IO[bytes]) -> None:
        self._catalog, self._spool = catalog, spool
        #: The position of each chunk in the spool, by the chunk's hash.
        self._spooled: dict[bytes, int] = {}
        self.rows = lru_cache(_CACHED_CHUNKS)(self._unpack)

    def add(self, packed: Packed) -> None:
        """Keep a chunk that is in none of the backup's objects."""
        self._spooled[packed.chunk.check] = self._spool.seek(0, os.SEEK_END)
        self._spool.write(packed.data)

    def before_applying(self, r: Reader, entry: bytes) -> None:
        """Keep the chunks that a log entry stores in an object that came and went between two backups."""
        if archive.read_location(r) is None:
            return
        for each in decode_entry(entry)[1]:
            for stored in each.op.store_chunks.chunks:
                chunk = archive.decode_chunk(stored.row)
                if self._has(chunk):
                    continue
                if not stored.replaces:
                    self._pack_local(r, chunk)
                elif self._has(old := archive.decode_chunk(stored.replaces)):
                    self.add(Packed(old, self._read(old)))

    def check_complete(self, r: Reader, index: int) -> None:
        """Check that every chunk of the state at a log index is at hand.

        Raises:
            StorageError: one is not; the message names its offsets.
        """
        for chunk in archive.scan_chunks(r):
            if not self._has(chunk) and (topic := topics.read(r, chunk.topic_id)) is not None:
                raise StorageError(
                    f"the backup at {self._catalog.target} lacks archive object {chunk.object_number}, which "
                    f"holds offsets {chunk.base_offset} to {chunk.next_offset - 1} of topic {topic.name!r} "
                    f"partition {chunk.partition} at log index {index}; run `holdfast backup verify`, and "
                    "restore one of the points that `holdfast backup list` shows, or add --skip-damaged"
                )

    def of_object(self, wanted: Sequence[ChunkRow]) -> list[Packed]:
        """Return checked chunks that lie in one object, with at most one request to the backup."""
        found = self._intact(wanted)
        if len(found) < len(wanted):
            raise self._damage(wanted[0])
        return list(found.values())

    def damaged(self, wanted: Sequence[ChunkRow]) -> list[ChunkRow]:
        """Return those chunks of one object that are missing or damaged."""
        found = self._intact(wanted)
        return [chunk for chunk in wanted if chunk not in found]

    def _intact(self, wanted: Sequence[ChunkRow]) -> dict[ChunkRow, Packed]:
        name, found = self._catalog.objects.get(wanted[0].object_number), {}
        in_backup = any(chunk.check not in self._spooled for chunk in wanted)
        whole = self._catalog.target.read(name) if name and in_backup else b""
        for chunk in wanted:
            with suppress(DamagedChunkError):
                chunks.check(chunk, data := self._read(chunk, whole))
                found[chunk] = Packed(chunk, data)
        return found

    def _damage(self, chunk: ChunkRow) -> DamagedFileError:
        name = self._catalog.objects.get(chunk.object_number, f"archive object {chunk.object_number}")
        return damaged_object(self._catalog, name)

    def _has(self, chunk: ChunkRow) -> bool:
        return chunk.check in self._spooled or chunk.object_number in self._catalog.objects

    def _unpack(self, chunk: ChunkRow) -> list[IndexRow]:
        try:
            return chunks.unpack(chunk, self._read(chunk))
        except DamagedChunkError as error:
            raise self._damage(chunk) from error

    def _read(self, chunk: ChunkRow, whole: bytes | None = None) -> bytes:
        if chunk.check in self._spooled:
            self._spool.seek(self._spooled[chunk.check])
            return self._spool.read(chunk.length)
        if whole is not None:
            return whole[chunk.position : chunk.position + chunk.length]
        name = self._catalog.objects[chunk.object_number]
        return self._catalog.target.read_range(name, chunk.position, chunk.length)

    def _pack_local(self, r: Reader, chunk: ChunkRow) -> None:
        place = chunk.topic_id, chunk.partition
        first = partitions.index_at(r, *place, chunk.base_offset)
        # If the batches are not stored locally, the state machine refuses to archive them, so pack nothing.
        if first is not None and first.chunk is None and topics.read(r, chunk.topic_id) is not None:
            rows = rewrites.rows_between(r, *place, chunk.base_offset, chunk.next_offset)
            self.add(chunks.pack([replace(row, data=partitions.read_batch(r, row)) for row in rows]))
