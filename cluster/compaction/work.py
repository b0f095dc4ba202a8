"""Describes the work that the leader does in bounded steps, and whose operations a driver proposes."""

from __future__ import annotations

from typing import Protocol

from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader

#: The work of one step, in records that are looked up by their key. A step takes a few milliseconds.
STEP_WORK = 8_000
#: The work of reading an index row, and the bytes of a batch that cost as much as one record.
ROW_WORK = 20
_BYTES_PER_RECORD = 256


class Work(Protocol):
    """Plans operations step by step. ``stored`` or ``refused`` answers each before the next step."""

    @property
    def done(self) -> bool:
        """Tell whether nothing is left to do."""
        ...

    def step(self, reader: Reader) -> bytes | None:
        """Do a bounded amount of work, and return a framed operation if one is ready.

        Raises:
            DamagedRowError: a row or a batch is damaged on this node; the next step begins with it.
        """
        ...

    def stored(self) -> None:
        """Note that the operation was applied, and that the next snapshot shows it."""
        ...

    def refused(self, *, no_room: bool = False) -> None:
        """Note that the operation was not applied, or that nobody knows. Its rows are read again.

        Args:
            no_room: the disks are full.
        """
        ...


def work_of(row: IndexRow) -> int:
    """Return the work of reading and decoding a row's batch, or of encoding it."""
    return ROW_WORK if row.is_hole else 3 * ROW_WORK + row.count + work_of_bytes(row.length)


def work_of_bytes(length: int) -> int:
    """Return the work of reading and checking bytes."""
    return length // _BYTES_PER_RECORD
