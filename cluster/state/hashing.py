"""Adds the rows that an entry writes to the running hash of the state; ``../raft/agreement.py`` compares it.

A false alarm would stop a healthy broker, so the hash covers only what all replicas must have in common:

* It leaves out the log and ``META``, whose rows depend on each broker's cache, settings and past.
* It covers the last value of each row, in no order. So a rule may iterate over a protobuf map.
* A deletion counts even if the row is absent, because a damaged index row may be missing until its repair.
* A stored message with a map counts by its content, because protobuf's libraries order a map's bytes
  differently. Its bytes can even stem from another library, if an earlier release has stored them.

The hash is XXH64. XXH3 is faster in a tight loop, but uses vector instructions for inputs of more than
240 bytes. On a processor with AVX-512, XXH3 cost the brokers about a fifth more time for a single publish.

This module is a rule of feature level 11, so no change may alter its results.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, cast

from google.protobuf.message import Message
from xxhash import xxh64_digest

from holdfast.storage import changes, groups, state_hash
from holdfast.storage.definitions import Kind
from holdfast.storage.port import Table, Writer
from holdfast.storage.seal import SEED
from holdfast.storage.views import View
from holdfast.v1 import log_pb2
from holdfast.v1.changes_pb2 import Change

_LOCAL = frozenset((Table.META, Table.JOURNAL))
#: These kinds of definitions hold a message with a map, after so many bytes of the value.
_DEFINITIONS: dict[int, tuple[type[Message], int]] = {
    Kind.REPLAY: (log_pb2.ReplayRow, 0),
    Kind.CHANGE: (Change, changes.MESSAGE_AT),
    Kind.ANNEX: (Change, 0),
}
#: For each table with such messages, this finds the type and the place of the message by the row's key.
_WITH_MAPS: dict[Table, Callable[[bytes], tuple[type[Message], int] | None]] = {
    Table.GROUPS: lambda _: (log_pb2.GroupRow, groups.DEFINITION_AT),
    Table.DEFINITIONS: lambda key: _DEFINITIONS.get(key[0]),
}


class HashingWriter(View):
    """Wraps the open transaction while one entry is applied, and remembers each row's last value."""

    def __init__(self, w: Writer) -> None:
        super().__init__(w, None, None)
        self._w = w
        #: The value None stands for a deletion.
        self._rows: dict[tuple[Table, bytes], bytes | None] = {}

    @property
    def writer(self) -> Writer:
        return cast(Writer, self)

    def put(self, table: Table, key: bytes, value: bytes) -> None:
        self._rows[table, key] = value
        self._w.put(table, key, value)

    def append(self, table: Table, key: bytes, value: bytes) -> None:
        self._rows[table, key] = value
        self._w.append(table, key, value)

    def delete(self, table: Table, key: bytes) -> bool:
        self._rows[table, key] = None
        return self._w.delete(table, key)

    def finish(self, index: int) -> None:
        """Store the hash after the entry at ``index``. An entry that has written nothing leaves it alone."""
        # The seed tells the tables apart, and the byte behind the key tells a deletion from an empty value.
        digests = [
            xxh64_digest(
                key + b"-"
                if value is None
                else key + b"=" + (_stable(table, key, value) if table in _WITH_MAPS else value),
                SEED[table],
            )
            for (table, key), value in self._rows.items()
            if table not in _LOCAL
        ]
        if digests:
            digests.sort()
            state_hash.write(self._w, xxh64_digest(state_hash.read(self._w) + b"".join(digests), index))


def is_same_row(table: Table, key: bytes, old: bytes | None, new: bytes) -> bool:
    """Tell whether two values of a row have the same content, whichever library has ordered their maps."""
    if old is None or table not in _WITH_MAPS:
        return old == new
    return _stable(table, key, old) == _stable(table, key, new)


def _stable(table: Table, key: bytes, value: bytes) -> bytes:
    """Return a row's value with its message, if it has one with a map, replaced by the message's content."""
    if (place := _WITH_MAPS[table](key)) is None:
        return value
    kind, start = place
    return value[:start] + _content(kind.FromString(value[start:]))


def _content(value: Any) -> bytes:
    """Return bytes that depend only on what a message, or the value of one of its fields, holds."""
    parts: Iterable[Any]
    if isinstance(value, bytes):
        return value
    if isinstance(value, str | int | float):
        return str(value).encode()
    if isinstance(value, Message):
        parts = (each for field, held in value.ListFields() for each in (field.number, held))
    elif isinstance(value, Mapping):
        parts = (each for key in sorted(value) for each in (key, value[key]))
    else:
        parts = value
    return b"".join(xxh64_digest(_content(part)) for part in parts)
