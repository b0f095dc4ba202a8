"""Stores the offsets that each running withdrawal lists, and the fingerprints of its removed records."""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator

from holdfast.storage import bits
from holdfast.storage.port import Reader, Table, Writer

# The rows share the table of erasures. The erasure's number, a topic's id, a partition and a chunk follow.
_LISTED = b"w"  # This row is a bitmap.
_FINGERPRINTS = b"v"  # This row is a sorted sequence of `_ENTRY`.
_KEY = struct.Struct(">cQIIQ")
#: An offset within its chunk, and the fingerprint of that record.
_ENTRY = struct.Struct(">HI")


def add(w: Writer, number: int, topic_id: int, partition: int, chunk: int, value: int) -> None:
    """List further offsets of one chunk of ``bits.CHUNK_BITS`` offsets."""
    value |= read(w, number, topic_id, partition, chunk)
    w.put(Table.ERASURES, _KEY.pack(_LISTED, number, topic_id, partition, chunk), bits.pack_short(value))


def read(r: Reader, number: int, topic_id: int, partition: int, chunk: int) -> int:
    """Return the bits of one chunk."""
    return bits.unpack(r.get(Table.ERASURES, _KEY.pack(_LISTED, number, topic_id, partition, chunk)) or b"")


def ranges_from(r: Reader, number: int, topic_id: int, partition: int, offset: int) -> Iterator[range]:
    """Yield the listed offsets of a partition from ``offset`` on, in ascending runs."""
    first = _KEY.pack(_LISTED, number, topic_id, partition, offset // bits.CHUNK_BITS)
    for key, value in r.scan(Table.ERASURES, first, _KEY.pack(_LISTED, number, topic_id, partition + 1, 0)):
        chunk = _KEY.unpack(key)[-1]
        passed = max(offset - chunk * bits.CHUNK_BITS, 0)
        for start, end in bits.ranges_of(chunk, bits.unpack(value) >> passed << passed):
            yield range(start, end)


def add_fingerprints(
    w: Writer, number: int, topic_id: int, partition: int, found: Iterable[tuple[int, int]]
) -> None:
    """Store the fingerprints of removed records, each of which follows its offset."""
    by_chunk: dict[int, list[bytes]] = {}
    for offset, fingerprint in found:
        chunk, at = divmod(offset, bits.CHUNK_BITS)
        by_chunk.setdefault(chunk, []).append(_ENTRY.pack(at, fingerprint))
    for chunk, entries in by_chunk.items():
        key = _KEY.pack(_FINGERPRINTS, number, topic_id, partition, chunk)
        row = bytes(w.get(Table.ERASURES, key) or b"")
        entries.extend(row[start : start + _ENTRY.size] for start in range(0, len(row), _ENTRY.size))
        w.put(Table.ERASURES, key, b"".join(sorted(entries)))


def read_fingerprint(r: Reader, number: int, topic_id: int, partition: int, offset: int) -> int | None:
    """Return the fingerprint of a record, or None if this withdrawal has not removed the record."""
    chunk, at = divmod(offset, bits.CHUNK_BITS)
    row = r.get(Table.ERASURES, _KEY.pack(_FINGERPRINTS, number, topic_id, partition, chunk)) or b""
    starts = range(0, len(row), _ENTRY.size)
    index = bisect_left(starts, at, key=lambda start: _ENTRY.unpack_from(row, start)[0])
    if index == len(starts):
        return None
    found_at, fingerprint = _ENTRY.unpack_from(row, starts[index])
    return int(fingerprint) if found_at == at else None


def delete(w: Writer, number: int) -> None:
    """Delete all rows of a withdrawal."""
    for kind in (_FINGERPRINTS, _LISTED):
        first, end = (_KEY.pack(kind, each, 0, 0, 0) for each in (number, number + 1))
        for key in list(w.scan_keys(Table.ERASURES, first, end)):
            w.delete(Table.ERASURES, key)
