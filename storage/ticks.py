"""Indexes schedules by topic and next tick. The schedules themselves are rows of ``definitions.py``."""

from __future__ import annotations

import struct
from collections.abc import Iterator

from holdfast.storage.port import Reader, Table, Writer

# Key: topic id, time of the next tick, name of the schedule. The value is empty.
_HEAD = struct.Struct(">IQ")

#: The next tick of a paused schedule: 1 January 9999, which released clients can still show.
PAUSED_US = 253_370_764_800_000_000


def add(w: Writer, topic_id: int, next_us: int, name: str) -> None:
    """Index the next tick of a schedule."""
    w.put(Table.TICKS, _HEAD.pack(topic_id, next_us) + name.encode(), b"")


def remove(w: Writer, topic_id: int, next_us: int, name: str) -> None:
    """Remove a schedule's next tick from the index."""
    w.delete(Table.TICKS, _HEAD.pack(topic_id, next_us) + name.encode())


def scan(r: Reader, topic_id: int) -> Iterator[tuple[int, str]]:
    """Yield the next tick and the name of each schedule of a topic, the earliest first."""
    for key in r.scan_keys(Table.TICKS, _HEAD.pack(topic_id, 0), _HEAD.pack(topic_id + 1, 0)):
        yield _HEAD.unpack_from(key)[1], key[_HEAD.size :].decode()


def earliest(r: Reader) -> Iterator[tuple[int, int]]:
    """Yield the id of each topic that has a schedule that is not paused, with its earliest next tick."""
    start = b""
    while (key := next(r.scan_keys(Table.TICKS, start), None)) is not None:
        topic_id, next_us = _HEAD.unpack_from(key)
        if next_us != PAUSED_US:
            yield topic_id, next_us
        start = _HEAD.pack(topic_id + 1, 0)


def count(r: Reader) -> int:
    """Count the schedules."""
    return r.count(Table.TICKS)
