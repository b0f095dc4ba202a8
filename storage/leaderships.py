"""Stores who has led the log from which index on, by which two versions of one log are told apart.

Terms repeat after disks have gone back to snapshots, so each leadership also has a random id. Two logs have
the same entry at an index only if the same leadership wrote it. Kafka's leader epochs (KIP-101) work alike.

The table is one replicated row, and holds the newest leaderships of the applied log. Compaction, erase,
retention and vacuum do not touch it.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Sequence
from typing import NamedTuple

from holdfast.storage.port import Reader, Table, Writer

#: Only this many leaderships are kept, because they must fit into a handshake together with its other fields.
MAX_LEADERSHIPS = 128

_KEY = b"leaderships"
_ROW = struct.Struct(">QII")
_U32 = 0xFFFFFFFF


class Leadership(NamedTuple):
    """Names the entries of one leader in one term."""

    first_index: int
    term: int
    id: int


#: This stands for all leaderships that began below feature level 7, whose first entries have no id.
UNNAMED = Leadership(0, 0, 0)


def begun_by(index: int, term: int, command: bytes) -> Leadership:
    """Return the leadership that a leader's first entry names."""
    return Leadership(index, term & _U32, int.from_bytes(command, "big") & _U32)


def read(r: Reader) -> list[Leadership]:
    """Return the newest leaderships of the applied log, oldest first. The list is never empty."""
    return decode(r.get(Table.CLUSTER, _KEY) or b"") or [UNNAMED]


def read_newest(r: Reader) -> Leadership:
    """Return the leadership of the last applied entry, without decoding the others."""
    value = r.get(Table.CLUSTER, _KEY)
    return Leadership(*_ROW.unpack(value[-_ROW.size :])) if value else UNNAMED


def apply(w: Writer, index: int, term: int, command: bytes) -> None:
    """Apply a leader's first entry."""
    if command:
        w.put(Table.CLUSTER, _KEY, encode([*read(w), begun_by(index, term, command)]))


def encode(table: Sequence[Leadership]) -> bytes:
    """Pack the newest leaderships."""
    return b"".join(_ROW.pack(*each) for each in table[-MAX_LEADERSHIPS:])


def decode(data: bytes) -> list[Leadership]:
    """Unpack leaderships. Malformed data has none."""
    return [] if len(data) % _ROW.size else [Leadership(*each) for each in _ROW.iter_unpack(data)]


def at(table: Sequence[Leadership], index: int) -> Leadership | None:
    """Return the leadership that wrote an entry, or None if the table does not reach back so far."""
    position = bisect_right(table, index, key=lambda each: each.first_index)
    return table[position - 1] if position else None


class Fork(NamedTuple):
    """Says where two logs part.

    Attributes:
        first_index: the logs have different entries at this index, if both have one.
        shared_index: they are known to be equal up to here. It is 0 if the tables do not reach back so far.
    """

    first_index: int
    shared_index: int


def find_fork(one: Sequence[Leadership], other: Sequence[Leadership]) -> Fork | None:
    """Find the first index that two tables give to different leaderships, or return None."""
    if not one or not other:
        return None
    start = max(one[0].first_index, other[0].first_index)
    for index in sorted({each.first_index for each in (*one, *other) if each.first_index >= start}):
        if at(one, index) != at(other, index):
            return Fork(index, index - 1 if index > start else 0)
    return None
