"""Stores named definitions, such as schedules and routes: one row for each kind and name."""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum

from holdfast.storage.port import Reader, Table, Writer

# Key: the kind (u8), then the name in UTF-8. Value: a serialised message that the state machine chooses for
# the kind. The table is empty below feature level 4.


class Kind(IntEnum):
    """Names what a row defines. The numbers are stored, so they are never reused."""

    SCHEDULE = 1
    ROUTE = 2
    REPLAY = 3
    SCHEMA = 4
    CHANGE = 5
    ANNEX = 6


def read(r: Reader, kind: Kind, name: str) -> bytes | None:
    """Return the row of a definition, or None if there is none."""
    return r.get(Table.DEFINITIONS, _key(kind, name))


def write(w: Writer, kind: Kind, name: str, row: bytes) -> None:
    """Store a definition, replacing the one of the same kind and name."""
    w.put(Table.DEFINITIONS, _key(kind, name), row)


def delete(w: Writer, kind: Kind, name: str) -> bool:
    """Delete a definition, and tell whether it existed."""
    return w.delete(Table.DEFINITIONS, _key(kind, name))


def scan(r: Reader, kind: Kind, after: str = "") -> Iterator[tuple[str, bytes]]:
    """Yield the name and row of each definition of a kind whose name sorts behind ``after``, by name."""
    for key, row in r.scan(Table.DEFINITIONS, _key(kind, after) + b"\x00", bytes((kind + 1,))):
        yield key[1:].decode(), row


def count(r: Reader, kind: Kind) -> int:
    """Count the definitions of a kind. This reads each of their keys."""
    return sum(1 for _ in r.scan_keys(Table.DEFINITIONS, bytes((kind,)), bytes((kind + 1,))))


def _key(kind: Kind, name: str) -> bytes:
    return bytes((kind,)) + name.encode()
