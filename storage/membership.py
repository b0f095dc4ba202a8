"""Stores whether this node may have lost votes or log entries together with an earlier disk.

A node that votes or confirms entries must never forget either. One that starts
on an empty store cannot know whether it had a past, so it marks itself before
it writes anything else, and the mark goes only once it is known that nothing
is missing (``cluster/raft/membership/rejoin.py``).
"""

from __future__ import annotations

from enum import Enum

from holdfast.errors import StorageError
from holdfast.storage import journal
from holdfast.storage.port import Reader, Table, Writer

KEY = b"raft.member"


class Membership(Enum):
    """What a node knows of its past; the values are stored."""

    NEW = b"\x01"  # began on an empty store and has heard of no past
    REJOINING = b"\x02"  # began on an empty store, in a cluster that has a past
    JOINED = b"\x03"  # has forgotten nothing


def read(r: Reader) -> Membership | None:
    """Return the membership mark, or None if the store is blank and has no mark.

    Stores of earlier versions have no mark. One with a term or a log has joined.

    Raises:
        StorageError: the mark is damaged.
    """
    value = r.get(Table.META, KEY)
    if value is not None:
        try:
            return Membership(value)
        except ValueError:
            raise StorageError(f"the membership mark is damaged: {value.hex()}") from None
    return None if journal.is_blank(r) else Membership.JOINED


def write(w: Writer, membership: Membership) -> None:
    """Mark the store, in the open transaction."""
    w.put(Table.META, KEY, membership.value)
