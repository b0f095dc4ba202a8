"""Stores the offsets that each running withdrawal lists, as bitmaps. They are deleted when it finishes."""

from __future__ import annotations

import struct
from collections.abc import Iterator

from holdfast.storage import bits
from holdfast.storage.port import Reader, Table, Writer

# The rows share the table of erasures. The erasure's number, a topic's id, a partition and a chunk follow.
_LISTED = b"w"
_KEY = struct.Struct(">cQIIQ")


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


def delete(w: Writer, number: int) -> None:
    """Delete all rows of a withdrawal."""
    first, end = (_KEY.pack(_LISTED, each, 0, 0, 0) for each in (number, number + 1))
    for key in list(w.scan_keys(Table.ERASURES, first, end)):
        w.delete(Table.ERASURES, key)
