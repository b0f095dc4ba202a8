"""Counts each log entry's *wanted* batches, which partitions still use, and deletes entries without any.

From feature level 5 on, an entry is also *measured*: its row says how large the entry is, and how much space
its wanted batches would take in another entry. The difference is what a move of these batches would free.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import NamedTuple

from holdfast.storage import journal, waste
from holdfast.storage.damage import inconsistent
from holdfast.storage.port import Reader, Table, Writer

_COUNTED = struct.Struct(">I")
_MEASURED = struct.Struct(">III")

# The next two numbers affect replicated rows, so changing either needs a new feature level.

#: An entry's batches are never moved to free fewer bytes than this.
MIN_UNUSED = 256
#: An entry is *sparse* (worth freeing) once 1/UNUSED_ONE_IN of its bytes are unused. With 4, a move writes at
#: most three bytes for each byte that it frees, and unused bytes stay below a third of the used bytes.
UNUSED_ONE_IN = 4


class References(NamedTuple):
    """Describes the batches of one log entry that partitions still refer to.

    Attributes:
        weight: the sum of ``IndexRow.weight`` over the wanted batches; 0 unless the entry is measured.
        size: the length of the entry, or 0 if it was applied below feature level 5, and is not measured.
    """

    batches: int
    weight: int = 0
    size: int = 0

    @property
    def unused(self) -> int:
        """Return the bytes that a move would free; 0 if they are too few, or not known."""
        unused = self.size - self.weight
        return unused if unused >= MIN_UNUSED else 0

    @property
    def is_sparse(self) -> bool:
        """Tell whether enough of the entry is known to be unused to justify a move."""
        return UNUSED_ONE_IN * self.unused >= self.size > 0


def read(r: Reader, log_index: int) -> References:
    """Return the references to an entry. An entry that nobody wants has no batches."""
    value = r.get(Table.REFS, journal.row_key(log_index))
    return References(0) if value is None else _decode(value)


def scan(r: Reader, from_index: int = 0) -> Iterator[tuple[int, References]]:
    """Yield the log index and the references of each wanted entry from ``from_index`` on."""
    for key, value in r.scan(Table.REFS, journal.row_key(from_index)):
        yield journal.index_of(key), _decode(value)


def add(w: Writer, log_index: int, batches: int, weight: int = 0, size: int = 0) -> None:
    """Note that more batches of the entry that is being applied are wanted.

    Raises:
        StorageError: a later entry has been given references before this one.
    """
    key = journal.row_key(log_index)
    value = w.get(Table.REFS, key)
    if value is None:
        new = References(batches, weight, size)
        w.append(Table.REFS, key, _encode(new))
        if new.is_sparse:
            waste.write(w, log_index, new.unused)
    else:
        old = _decode(value)
        write(w, log_index, References(old.batches + batches, old.weight + weight, size))


def release(w: Writer, log_index: int, batches: int, weight: int) -> None:
    """Note that batches of an entry are not wanted any more.

    Raises:
        StorageError: the entry has fewer references than that.
    """
    old = read(w, log_index)
    if old.batches < batches:
        raise inconsistent(f"log entry {log_index} has fewer references than batches")
    if old.batches > batches:
        write(w, log_index, References(old.batches - batches, max(old.weight - weight, 0), old.size))
    else:
        w.delete(Table.REFS, journal.row_key(log_index))
        waste.forget(w, log_index)
        journal.drop_unreferenced(w, log_index)


def write(w: Writer, log_index: int, references: References) -> None:
    """Replace an entry's row. A measured entry is listed in ``waste`` exactly while it is sparse."""
    w.put(Table.REFS, journal.row_key(log_index), _encode(references))
    if references.is_sparse:
        waste.write(w, log_index, references.unused)
    elif references.size:
        waste.forget(w, log_index)


def _encode(references: References) -> bytes:
    return _MEASURED.pack(*references) if references.size else _COUNTED.pack(references.batches)


def _decode(value: bytes) -> References:
    return References(*(_COUNTED if len(value) == _COUNTED.size else _MEASURED).unpack(value))
