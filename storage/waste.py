"""Lists the log entries that may be worth freeing by moving their wanted batches.

A measured entry is listed while it is sparse (``references.py``). Any other entry is listed with the bytes
that rewrites have left unused in it. A row is deleted with the last reference to its entry.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

from holdfast.storage import journal
from holdfast.storage.port import Reader, Table, Writer

_BYTES = struct.Struct(">Q")


def add(w: Writer, log_index: int, size: int) -> None:
    """Note that ``size`` more bytes of an entry are unused."""
    write(w, log_index, read(w, log_index) + size)


def read(r: Reader, log_index: int) -> int:
    """Return the unused bytes of an entry; 0 if it is not listed."""
    value = r.get(Table.WASTE, journal.row_key(log_index))
    return 0 if value is None else _BYTES.unpack(value)[0]


def write(w: Writer, log_index: int, unused: int) -> None:
    """List an entry with its unused bytes."""
    w.put(Table.WASTE, journal.row_key(log_index), _BYTES.pack(unused))


def forget(w: Writer, log_index: int) -> None:
    """Take an entry off the list."""
    w.delete(Table.WASTE, journal.row_key(log_index))


def scan(r: Reader, from_index: int = 0) -> Iterator[tuple[int, int]]:
    """Yield the log index and the unused bytes of each entry from ``from_index`` on."""
    for key, value in r.scan(Table.WASTE, journal.row_key(from_index)):
        yield journal.index_of(key), _BYTES.unpack(value)[0]
