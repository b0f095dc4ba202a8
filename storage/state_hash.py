"""Stores the running hash of the state, and the verdict that this broker's state has diverged.

The hash is a replicated row, so full copies, backups and vacuums carry it. The verdict is local. It outlasts
restarts and full copies, because only an operator can rule out that its cause remains.
"""

from __future__ import annotations

from holdfast.storage.port import Reader, Table, Writer

_HASH = b"hash"
_DIVERGED = b"raft.diverged"
#: This is the hash until an entry of feature level 11 writes a row.
EMPTY = bytes(8)


def read(r: Reader) -> bytes:
    """Return the hash of the rows that the applied entries have written."""
    return r.get(Table.CLUSTER, _HASH) or EMPTY


def write(w: Writer, value: bytes) -> None:
    """Store the hash, in the transaction of the entry that has changed it."""
    w.put(Table.CLUSTER, _HASH, value)


def diverged_at(r: Reader) -> int:
    """Return the log index at which a majority has contradicted this broker's hash, or 0."""
    return int.from_bytes(r.get(Table.META, _DIVERGED) or b"")


def set_diverged(w: Writer, index: int) -> None:
    """Store the log index at which a majority has contradicted this broker's hash."""
    w.put(Table.META, _DIVERGED, index.to_bytes(8))


def clear_diverged(w: Writer) -> None:
    """Forget the verdict, because an operator has made this state that of a new history."""
    w.delete(Table.META, _DIVERGED)
