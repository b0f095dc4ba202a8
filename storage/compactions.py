"""Stores how far each partition is compacted, and since when its tombstones are the last of their keys."""

from __future__ import annotations

import struct
from typing import NamedTuple

from holdfast.storage.port import Reader, Table, Writer

_KEY = struct.Struct(">II")  # The key is a topic id and a partition.
_CLEAN = struct.Struct(">Q")
_TOMBSTONES = struct.Struct(">Qq")


class Tombstones(NamedTuple):
    """Says that the tombstones below an offset have been the only records of their keys since a time."""

    below: int
    since_us: int


class Progress(NamedTuple):
    """Holds the progress of compaction in one partition.

    Attributes:
        clean_below: below this offset no key has two records, except for redriven copies.
        tombstones: those that have not expired, by ascending offset.
    """

    clean_below: int = 0
    tombstones: tuple[Tombstones, ...] = ()


def read(r: Reader, topic_id: int, partition: int) -> Progress:
    """Return the progress of a partition; it is empty if the partition was never compacted."""
    value = r.get(Table.COMPACTIONS, _KEY.pack(topic_id, partition))
    if value is None:
        return Progress()
    tombstones = tuple(map(Tombstones._make, _TOMBSTONES.iter_unpack(value[_CLEAN.size :])))
    return Progress(_CLEAN.unpack_from(value)[0], tombstones)


def write(w: Writer, topic_id: int, partition: int, progress: Progress) -> None:
    """Store the progress of a partition."""
    value = _CLEAN.pack(progress.clean_below) + b"".join(
        _TOMBSTONES.pack(*each) for each in progress.tombstones
    )
    w.put(Table.COMPACTIONS, _KEY.pack(topic_id, partition), value)


def delete(w: Writer, topic_id: int, partition: int) -> None:
    """Delete the progress of a partition that is being deleted."""
    w.delete(Table.COMPACTIONS, _KEY.pack(topic_id, partition))
