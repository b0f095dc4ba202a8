"""Stores the cluster's applied configuration, and copies of the configurations in the log.

The applied configuration is a replicated row in ``CLUSTER``, so snapshots carry it. The copies, called
notes, are local rows in ``META``. The newest one is in effect even before it is committed. With the notes,
a starting node neither searches the log nor depends on a log row that may be damaged.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable

import msgspec

from holdfast.storage.damage import inconsistent
from holdfast.storage.port import Reader, Table, Writer
from holdfast.v1 import log_pb2

_APPLIED = b"configuration"
_NOTES = b"raft.configurations"
_FOUNDERS = b"founders"
_U64 = struct.Struct(">Q")
_NOTE = struct.Struct(">QI")


class StoredConfiguration(msgspec.Struct, frozen=True, gc=False):
    """Holds the log index and the content of a configuration entry."""

    index: int
    content: bytes


def read_applied(r: Reader) -> StoredConfiguration | None:
    """Return the last applied configuration, or None at feature level 1."""
    value = r.get(Table.CLUSTER, _APPLIED)
    return None if value is None else StoredConfiguration(_U64.unpack_from(value)[0], value[_U64.size :])


def read_level(r: Reader) -> int:
    """Return the feature level of the last applied configuration."""
    applied = read_applied(r)
    return 1 if applied is None else log_pb2.Configuration.FromString(applied.content).level


def write_applied(w: Writer, configuration: StoredConfiguration) -> None:
    """Make a configuration part of the state."""
    w.put(Table.CLUSTER, _APPLIED, _U64.pack(configuration.index) + configuration.content)


def read_notes(r: Reader) -> list[StoredConfiguration]:
    """Return the configurations of the log that still matter, oldest first.

    Raises:
        StorageError: the notes are damaged.
    """
    value = r.get(Table.META, _NOTES) or b""
    found = []
    at = 0
    while at < len(value):
        if at + _NOTE.size > len(value):
            raise inconsistent("the stored configurations are truncated")
        index, length = _NOTE.unpack_from(value, at)
        at += _NOTE.size
        found.append(StoredConfiguration(index, value[at : at + length]))
        at += length
    return found


def write_notes(w: Writer, configurations: Iterable[StoredConfiguration]) -> None:
    """Replace the stored copies of the log's configurations."""
    value = b"".join(_NOTE.pack(c.index, len(c.content)) + c.content for c in configurations)
    if value:
        w.put(Table.META, _NOTES, value)
    else:
        w.delete(Table.META, _NOTES)


def read_founders(r: Reader) -> tuple[str, ...] | None:
    """Return the members that the settings named when the data directory was first used.

    The tuple is empty if the broker waited to be added to a cluster. The result is None for a directory
    that release 0.1 created.
    """
    value = r.get(Table.META, _FOUNDERS)
    return None if value is None else tuple(filter(None, value.decode().split("\n")))


def write_founders(w: Writer, node_ids: Iterable[str]) -> None:
    """Store the ids of the founding members; see ``read_founders``."""
    w.put(Table.META, _FOUNDERS, "\n".join(sorted(node_ids)).encode())
