"""Packs batches and their index rows into the chunks of the archive, and unpacks them.

A chunk is one zstd frame: a header, the fixed fields of every row, and then each row's batch and its bits of
removed records. An object is a series of such frames.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import xxhash
import zstandard
from msgspec.structs import replace

from holdfast.errors import StorageError
from holdfast.storage import bits
from holdfast.storage.archive import ObjectRow, chunk_at
from holdfast.storage.batch_rows import ChunkRow, IndexRow
from holdfast.storage.port import Reader

_VERSION = 1
_HEADER = struct.Struct(">BIIQI")  # The fields are version, topic, partition, base offset and number of rows.
_ROW = struct.Struct(">IIqqqqQQ17pQI")
#: The leader compresses chunks while it serves publishes, so speed matters more than size.
_ZSTD_LEVEL = 1


class Packed(NamedTuple):
    """Holds a chunk's bytes, and its row without a place in an object."""

    chunk: ChunkRow
    data: bytes


class DamagedChunkError(StorageError):
    """Reports a chunk that is missing from the archive or has changed. No replica can repair it."""


def damaged_chunk(chunk: ChunkRow, what: str, topic_name: str = "") -> DamagedChunkError:
    """Build the error that names the offsets of an unreadable chunk."""
    return DamagedChunkError(
        f"{chunk.describe(topic_name)} cannot be read from the archive: {what}",
        metadata={
            "topic_id": str(chunk.topic_id),
            "partition": str(chunk.partition),
            "offset": str(chunk.base_offset),
            "next_offset": str(chunk.next_offset),
        },
    )


def pack(rows: Sequence[IndexRow]) -> Packed:
    """Pack consecutive rows of one partition. Each row carries its batch in ``data``."""
    first, last = rows[0], rows[-1]
    fixed = [_HEADER.pack(_VERSION, first.topic_id, first.partition, first.base_offset, len(rows))]
    contents: list[bytes] = []
    for row in rows:
        assert len(row.data) == row.length, "the row carries its batch"
        removed = bits.pack_short(row.removed)
        times = row.append_time_us, row.min_timestamp_us, row.max_timestamp_us, row.running_max_timestamp_us
        history = row.appended_at, row.digest_before, row.changed_at
        fixed.append(_ROW.pack(row.count, row.length, *times, row.check, *history, len(removed)))
        contents += row.data, removed
    data = zstandard.ZstdCompressor(_ZSTD_LEVEL, write_checksum=True).compress(b"".join(fixed + contents))
    chunk = ChunkRow(
        topic_id=first.topic_id,
        partition=first.partition,
        base_offset=first.base_offset,
        next_offset=last.next_offset,
        object_number=0,
        position=0,
        length=len(data),
        check=xxhash.xxh3_128_digest(data),
        batches=len(rows),
        size=sum(row.length for row in rows),
        removed=sum(row.removed_count for row in rows),
        first_append_us=first.append_time_us,
        last_append_us=last.append_time_us,
        min_timestamp_us=min(row.min_timestamp_us for row in rows),
        max_timestamp_us=max(row.max_timestamp_us for row in rows),
        running_max_timestamp_us=last.running_max_timestamp_us,
        first_appended_at=first.appended_at,
        last_appended_at=last.appended_at,
        changed_at=max(row.changed_at for row in rows),
        digest_before=first.digest_before,
    )
    return Packed(chunk, data)


def place(number: int, packed: Iterable[Packed]) -> list[ChunkRow]:
    """Return the rows of chunks that lie one after the other in the object with this number."""
    placed, position = [], 0
    for chunk, data in packed:
        placed.append(replace(chunk, object_number=number, position=position))
        position += len(data)
    return placed


def check(chunk: ChunkRow, data: bytes | memoryview) -> None:
    """Compare a chunk's bytes with the hash in its row.

    Raises:
        DamagedChunkError: the bytes differ from the uploaded ones.
    """
    if xxhash.xxh3_128_digest(data) != chunk.check:
        raise damaged_chunk(chunk, f"object {chunk.object_number} has changed since its upload")


def is_intact(data: bytes) -> bool:
    """Tell whether an object consists of whole chunks that match their own checksums. It needs no rows."""
    return _headers(data) is not None


def is_whole(r: Reader, row: ObjectRow, data: bytes) -> bool:
    """Tell whether bytes are intact, and hold every chunk that the rows expect of an object."""
    found = 0
    for position, header in (_headers(data) or ()) if len(data) == row.size else ():
        partition, offset = _HEADER.unpack(header)[2:4]
        chunk = chunk_at(r, row.topic_id, partition, offset) if offset < 1 << 63 else None
        if chunk is not None and (chunk.object_number, chunk.position) == (row.number, position):
            found += chunk.length if cut(chunk, data) else 0
    return found == row.used


def cut(chunk: ChunkRow, whole: bytes) -> Packed | None:
    """Take a chunk out of the bytes of its object. Return None if the chunk is damaged there."""
    data = whole[chunk.position : chunk.position + chunk.length]
    return Packed(chunk, data) if xxhash.xxh3_128_digest(data) == chunk.check else None


def _headers(data: bytes) -> list[tuple[int, bytes]] | None:
    """Return the position and the header of each chunk in an object, or None if one is damaged."""
    decompressor, at, found = zstandard.ZstdDecompressor(), 0, []
    try:
        while at < len(data):
            frame, position, header = decompressor.decompressobj(), at, b""
            while not frame.eof:
                if not (piece := data[at : at + zstandard.DECOMPRESSION_RECOMMENDED_INPUT_SIZE]):
                    return None
                header += frame.decompress(piece)[: _HEADER.size - len(header)]
                at += len(piece) - len(frame.unused_data)
            if len(header) < _HEADER.size:
                return None
            found.append((position, header))
    except zstandard.ZstdError:
        return None
    return found


def unpack(chunk: ChunkRow, data: bytes | memoryview) -> list[IndexRow]:
    """Return a chunk's index rows, each with its batch.

    Raises:
        DamagedChunkError: the bytes differ from the uploaded ones.
    """
    check(chunk, data)
    plain = zstandard.decompress(data)
    _, topic_id, partition, offset, batches = _HEADER.unpack_from(plain)
    at = _HEADER.size + batches * _ROW.size
    rows = []
    for fields in _ROW.iter_unpack(plain[_HEADER.size : at]):
        count, length, time_us, low, high, running, hashed, appended_at, digest, changed_at, extra = fields
        end = at + length
        removed = bits.unpack(plain[end : end + extra]) if extra else 0
        rows.append(
            IndexRow(
                offset, count, 0, 0, length, time_us, low, high, running, hashed, topic_id, partition,
                appended_at, digest, changed_at, removed, chunk, plain[at:end],
            )
        )  # fmt: skip
        offset, at = offset + count, end + extra
    return rows
