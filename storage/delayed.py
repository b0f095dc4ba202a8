"""Stores delayed records until they are due, by topic and due time, with an index of their names."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import NamedTuple

from holdfast.storage.port import Reader, Table, Writer

# DELAYED: topic id, due time, number -> length of the name (u16), name, serialised Record of records.proto.
# DELAYED_NAMES: topic id, name -> due time, number, size of the record.
# CURSORS holds the number and the bytes of the records of each topic, and under topic 0 those of all topics.
_KEY = struct.Struct(">IQQ")
_TOPIC = struct.Struct(">I")
_TOPIC_AND_TIME = struct.Struct(">IQ")
_NAME_LENGTH = struct.Struct(">H")
_PLACE = struct.Struct(">QQI")
_TOTALS = struct.Struct(">QQ")
_NUMBER = struct.Struct(">Q")
_TOTALS_PREFIX = b"delayed"
_LAST_NUMBER = b"last delayed"

#: No topic has this id.
ALL_TOPICS = 0


class Place(NamedTuple):
    """Locates the record of a name. ``number`` rises with every record, so it orders those of one time."""

    due_us: int
    number: int
    size: int


class DelayedRow(NamedTuple):
    """Holds one waiting record; ``record`` is a serialised ``Record``."""

    due_us: int
    number: int
    name: str
    record: bytes


class Totals(NamedTuple):
    """Counts waiting records and their bytes."""

    records: int
    size: int


def find(r: Reader, topic_id: int, name: str) -> Place | None:
    """Return the place of the record that waits under a name, or None."""
    value = r.get(Table.DELAYED_NAMES, _name_key(topic_id, name))
    return None if value is None else Place(*_PLACE.unpack(value))


def scan(r: Reader, topic_id: int, after: tuple[int, int] = (0, 0)) -> Iterator[DelayedRow]:
    """Yield the records of a topic in the order of delivery, behind a due time and number."""
    start = _KEY.pack(topic_id, *after) + b"\x00"
    for key, value in r.scan(Table.DELAYED, start, _TOPIC.pack(topic_id + 1)):
        end = _NAME_LENGTH.size + _NAME_LENGTH.unpack_from(value)[0]
        _, due_us, number = _KEY.unpack(key)
        yield DelayedRow(due_us, number, value[_NAME_LENGTH.size : end].decode(), value[end:])


def earliest(r: Reader, table: Table = Table.DELAYED) -> Iterator[tuple[int, int]]:
    """Yield each topic id with its earliest due time, of a table whose keys begin with these two."""
    start = b""
    while (key := next(r.scan_keys(table, start), None)) is not None:
        topic_id, due_us = _TOPIC_AND_TIME.unpack_from(key)
        yield topic_id, due_us
        start = _TOPIC.pack(topic_id + 1)


def count_due(r: Reader, now_us: int) -> int:
    """Count the records of all topics that are due at a time. This reads every key."""
    return sum(_KEY.unpack(key)[1] <= now_us for key in r.scan_keys(Table.DELAYED))


def totals(r: Reader, topic_id: int = ALL_TOPICS) -> Totals:
    """Return how much waits for a topic."""
    value = r.get(Table.CURSORS, _TOTALS_PREFIX + _TOPIC.pack(topic_id))
    return Totals(0, 0) if value is None else Totals(*_TOTALS.unpack(value))


def add(w: Writer, topic_id: int, name: str, due_us: int, record: bytes) -> None:
    """Store a record under a name that is free."""
    last = w.get(Table.CURSORS, _LAST_NUMBER)
    number = 1 if last is None else _NUMBER.unpack(last)[0] + 1
    w.put(Table.CURSORS, _LAST_NUMBER, _NUMBER.pack(number))
    encoded = name.encode()
    value = b"".join((_NAME_LENGTH.pack(len(encoded)), encoded, record))
    w.put(Table.DELAYED, _KEY.pack(topic_id, due_us, number), value)
    w.put(Table.DELAYED_NAMES, _name_key(topic_id, name), _PLACE.pack(due_us, number, len(record)))
    _count(w, topic_id, 1, len(record))


def remove(w: Writer, topic_id: int, places: dict[str, Place]) -> None:
    """Delete records of a topic, given by name with the places that ``find`` returned."""
    for name, place in places.items():
        w.delete(Table.DELAYED, _KEY.pack(topic_id, place.due_us, place.number))
        w.delete(Table.DELAYED_NAMES, _name_key(topic_id, name))
    _count(w, topic_id, -len(places), -sum(place.size for place in places.values()))


def _count(w: Writer, topic_id: int, records: int, size: int) -> None:
    for counted in (topic_id, ALL_TOPICS):
        key = _TOTALS_PREFIX + _TOPIC.pack(counted)
        before = totals(w, counted)
        if before.records + records:
            w.put(Table.CURSORS, key, _TOTALS.pack(before.records + records, before.size + size))
        else:
            w.delete(Table.CURSORS, key)


def _name_key(topic_id: int, name: str) -> bytes:
    return _TOPIC.pack(topic_id) + name.encode()
