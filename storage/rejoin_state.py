"""Stores whether this node may have lost votes or log entries together with an earlier disk.

A node that votes or confirms entries must never forget either. One that starts
on an empty store cannot know whether it had a past, so it marks itself before
it writes anything else, and the mark goes only once it is known that nothing
is missing (``cluster/raft/membership/rejoin.py``).
"""

from __future__ import annotations

from enum import Enum

from holdfast.storage import journal
from holdfast.storage.damage import inconsistent
from holdfast.storage.port import Reader, Table, Writer

KEY = b"raft.member"


class Membership(Enum):
    """Says what a broker knows of its past. The values are stored."""

    NEW = b"\x01"  # The node started empty, and has not heard that the cluster already exists.
    REJOINING = b"\x02"  # The node lacks its earlier data, and knows that the cluster already exists.
    JOINED = b"\x03"  # The node lacks no vote or entry that the cluster relies on.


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
            raise inconsistent(f"the membership mark {value.hex()} is unknown") from None
    return None if journal.is_blank(r) else Membership.JOINED


def write(w: Writer, membership: Membership) -> None:
    """Mark the store, in the open transaction."""
    w.put(Table.META, KEY, membership.value)
