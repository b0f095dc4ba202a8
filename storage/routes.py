"""Stores how far each route has come: its offsets in each source topic, and its counts."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence

from holdfast.storage.port import Reader, Table, Writer

# Key: the route's name, a zero byte, a topic id (u32). Value: the next offset of each partition (i64).
# No topic has the id 0: that row holds a serialised RouteProgress of log.proto.
_TOPIC = struct.Struct(">I")
_PROGRESS = 0


def read_offsets(r: Reader, route: str, topic_id: int) -> list[int] | None:
    """Return a route's next offset in each partition of a topic, or None if it has no position there."""
    row = r.get(Table.ROUTES, _key(route, topic_id))
    return None if row is None else list(struct.unpack(f">{len(row) // 8}q", row))


def write_offsets(w: Writer, route: str, topic_id: int, offsets: Sequence[int]) -> None:
    """Store a route's next offset in each partition of a topic."""
    w.put(Table.ROUTES, _key(route, topic_id), struct.pack(f">{len(offsets)}q", *offsets))


def delete_offsets(w: Writer, route: str, topic_id: int) -> None:
    """Delete a route's position in a topic, if it has one."""
    w.delete(Table.ROUTES, _key(route, topic_id))


def topic_ids(r: Reader, route: str) -> Iterator[int]:
    """Yield the ids of the topics in which a route has a position."""
    for key in r.scan_keys(Table.ROUTES, _key(route, _PROGRESS + 1), route.encode() + b"\1"):
        yield _TOPIC.unpack(key[-_TOPIC.size :])[0]


def read_progress(r: Reader, route: str) -> bytes | None:
    """Return a route's progress row, or None if there is no such route."""
    return r.get(Table.ROUTES, _key(route, _PROGRESS))


def write_progress(w: Writer, route: str, row: bytes) -> None:
    """Store a route's progress row."""
    w.put(Table.ROUTES, _key(route, _PROGRESS), row)


def delete(w: Writer, route: str) -> None:
    """Delete all rows of a route."""
    for topic_id in (_PROGRESS, *topic_ids(w, route)):
        w.delete(Table.ROUTES, _key(route, topic_id))


def count(r: Reader) -> int:
    """Count the rows of all routes."""
    return r.count(Table.ROUTES)


def _key(route: str, topic_id: int) -> bytes:
    return route.encode() + b"\0" + _TOPIC.pack(topic_id)
