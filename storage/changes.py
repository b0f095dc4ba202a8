"""Stores the parts of the audit trail that are not records of the audit topic.

An *unlisted* change is one that a cluster without security keeps here instead of in the topic. An *annex*
holds the former values of a change whose record is in the topic. There are neither below feature level 9.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import NamedTuple

from holdfast.storage.definitions import Kind
from holdfast.storage.port import Reader, Table, Writer

# An unlisted change: the kind, its log index and its number in that entry -> its time and its message.
_UNLISTED = struct.Struct(">BQI")
_TIME = struct.Struct(">q")
MESSAGE_AT = _TIME.size
# An annex: the kind, the id of the audit topic and the record's offset -> its message.
_ANNEX = struct.Struct(">BIQ")
_TOTALS_KEY = b"changes"
_TOTALS = struct.Struct(">Qq")
#: This place lies behind all unlisted changes.
END = ((1 << 64) - 1, 0)


class Unlisted(NamedTuple):
    """Holds an unlisted change. Its ``place`` is its log index and its number in that entry."""

    place: tuple[int, int]
    time_us: int
    message: bytes


class Totals(NamedTuple):
    """Holds the bytes of all unlisted changes, and the time of the last one that had to make room, or 0."""

    size: int = 0
    displaced_us: int = 0


def totals(r: Reader) -> Totals:
    """Return the totals of the unlisted changes."""
    value = r.get(Table.CURSORS, _TOTALS_KEY)
    return Totals() if value is None else Totals(*_TOTALS.unpack(value))


def set_displaced(w: Writer, time_us: int) -> None:
    """Store the time of the last change that had to make room."""
    w.put(Table.CURSORS, _TOTALS_KEY, _TOTALS.pack(totals(w).size, time_us))


def add(w: Writer, index: int, time_us: int, message: bytes) -> None:
    """Store an unlisted change of the log entry that is being applied."""
    last = next(newest(w), None)
    number = last.place[1] + 1 if last is not None and last.place[0] == index else 0
    w.put(Table.DEFINITIONS, _UNLISTED.pack(Kind.CHANGE, index, number), _TIME.pack(time_us) + message)
    _resize(w, len(message))


def remove(w: Writer, change: Unlisted) -> None:
    """Delete an unlisted change."""
    w.delete(Table.DEFINITIONS, _UNLISTED.pack(Kind.CHANGE, *change.place))
    _resize(w, -len(change.message))


def oldest(r: Reader) -> Iterator[Unlisted]:
    """Yield the unlisted changes, oldest first."""
    return _scan(r, END, reverse=False)


def newest(r: Reader, before: tuple[int, int] = END) -> Iterator[Unlisted]:
    """Yield the unlisted changes before a place, newest first."""
    return _scan(r, before, reverse=True)


def read_annex(r: Reader, topic_id: int, offset: int) -> bytes | None:
    """Return the annex of an audit record, or None if it has none."""
    return r.get(Table.DEFINITIONS, _ANNEX.pack(Kind.ANNEX, topic_id, offset))


def write_annex(w: Writer, topic_id: int, offset: int, message: bytes) -> None:
    """Store the annex of an audit record."""
    w.put(Table.DEFINITIONS, _ANNEX.pack(Kind.ANNEX, topic_id, offset), message)


def annexes_before(r: Reader, topic_id: int, offset: int) -> Iterator[bytes]:
    """Yield the keys of the annexes of earlier audit topics, and of this topic's records before an offset."""
    return r.scan_keys(Table.DEFINITIONS, bytes((Kind.ANNEX,)), _ANNEX.pack(Kind.ANNEX, topic_id, offset))


def remove_annex(w: Writer, key: bytes) -> None:
    """Delete an annex by a key that ``annexes_before`` gave."""
    w.delete(Table.DEFINITIONS, key)


def _scan(r: Reader, before: tuple[int, int], *, reverse: bool) -> Iterator[Unlisted]:
    stop = _UNLISTED.pack(Kind.CHANGE, *before)
    for key, value in r.scan(Table.DEFINITIONS, bytes((Kind.CHANGE,)), stop, reverse=reverse):
        _, index, number = _UNLISTED.unpack(key)
        yield Unlisted((index, number), _TIME.unpack_from(value)[0], value[_TIME.size :])


def _resize(w: Writer, by: int) -> None:
    size, displaced_us = totals(w)
    w.put(Table.CURSORS, _TOTALS_KEY, _TOTALS.pack(size + by, displaced_us))
