"""Stores a large log entry as several rows of LMDB. Nothing above the store sees these pieces.

LMDB needs consecutive pages for a value, and py-lmdb reads all of them even for a slice. Pieces fit the holes
that retention leaves, and a small batch costs the read of one piece.

Piece 0 is the entry's row in ``JOURNAL``, and the others are in a private table. All but the last piece have
exactly ``SIZE`` bytes, and the last is shorter or empty. For example, entry 7 has 140,000 bytes::

    journal  7     65,520 bytes
    pieces   7, 1  65,520 bytes
    pieces   7, 2   8,960 bytes

Earlier releases wrote whole rows of any size, which have no further piece. A missing or shortened piece ends
the value early, so the entry's checksum or the batch's hash reports it as damage.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from holdfast.common.feature_levels import PIECES
from holdfast.storage import configuration
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader

#: This is the name of the table on disk. Earlier releases ignore it.
TABLE = b"pieces"
#: With LMDB's header, a piece fills 64 KiB. The size is a part of format 13.
SIZE = (64 << 10) - 16


def key_of(key: bytes, number: int) -> bytes:
    """Return the key of an entry's piece, from 1 on."""
    return key + number.to_bytes(4)


def are_allowed(r: Reader) -> bool:
    """Tell whether the applied feature level rules out a rollback to a release without pieces."""
    try:
        return configuration.read_level(r) >= PIECES.level
    except DamagedRowError:
        return False  # A whole row is right at every level. The state machine reports the damage.


def after_first(key: bytes, value: bytes) -> Iterator[tuple[bytes, memoryview]]:
    """Yield the rows for the private table."""
    view = memoryview(value)
    for at in range(SIZE, len(value) + 1, SIZE):
        yield key_of(key, at // SIZE), view[at : at + SIZE]


def read(
    get: Callable[..., Any], heads: Any, others: Any, key: bytes, start: int, length: int
) -> bytes | None:
    """Copy a slice of an entry, and touch only the pieces that hold it.

    Args:
        get: the method of LMDB's transaction.
        heads, others: LMDB's handles of ``JOURNAL`` and of the private table.
    """
    number = start // SIZE
    piece = get(key_of(key, number), None, others) if number else None
    if piece is None:
        number, piece = 0, get(key, None, heads)
        if piece is None:
            return None
    start -= number * SIZE
    end = start + length
    parts = [piece[start:end]]
    while len(piece) == SIZE and start < SIZE < end:
        number, start, end = number + 1, 0, end - SIZE
        piece = get(key_of(key, number), b"", others)
        parts.append(piece[:end])
    return b"".join(parts)
