"""Stores erasures: what each one covers, and how far it has come. Erasures are numbered from 1."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import NamedTuple

from holdfast.storage import journal
from holdfast.storage.port import Reader, Table, Writer

# The first byte of a key says what the row holds. The table is empty below feature level 4.
# lineage.py uses the bytes "a", "c" and "l", and withdrawn.py uses "v" and "w".
_DEFINITION = b"d"  # This row maps a number to a serialised Erasure, which never changes.
_ID = b"i"  # This row maps the caller's id to the erasure's number.
_PROGRESS = b"p"  # This row maps a number to a serialised ErasureProgress.
_RUNNING = b"r"  # This empty row marks an erasure's number as running.
_SUMMARY = b"s"

_NUMBER = struct.Struct(">Q")
_TOTALS = struct.Struct(">QQQQ")


class Summary(NamedTuple):
    """Describes all erasures. Each field is 0 until there is something to record.

    Attributes:
        last_number: the number of the newest erasure.
        size: the total bytes of the stored definitions.
        finished_at: the log index at which an erasure of keys last finished.
        erased_at: the log index at the end of the last pass that removed records.
    """

    last_number: int = 0
    size: int = 0
    finished_at: int = 0
    erased_at: int = 0


def summary(r: Reader) -> Summary:
    """Return the summary of all erasures."""
    value = r.get(Table.ERASURES, _SUMMARY)
    return Summary() if value is None else Summary(*_TOTALS.unpack(value))


def needs_vacuum(r: Reader) -> bool:
    """Tell whether this broker's files may hold bytes of records that a finished erasure has removed."""
    return summary(r).finished_at > journal.read_vacuumed(r)


def add(w: Writer, erase_id: bytes, definition: bytes) -> int:
    """Store a running erasure, and return its number."""
    before = summary(w)
    number = before.last_number + 1
    w.put(Table.ERASURES, _key(_DEFINITION, number), definition)
    w.put(Table.ERASURES, _ID + erase_id, _NUMBER.pack(number))
    w.put(Table.ERASURES, _key(_RUNNING, number), b"")
    _write_summary(w, before._replace(last_number=number, size=before.size + len(definition)))
    return number


def note_erased(w: Writer, index: int) -> None:
    """Note that a pass which has removed records has ended with the log entry at ``index``."""
    _write_summary(w, summary(w)._replace(erased_at=index))


def finish(w: Writer, number: int) -> None:
    """Note that an erasure has finished."""
    w.delete(Table.ERASURES, _key(_RUNNING, number))


def demand_vacuum(w: Writer, index: int) -> None:
    """Note that the bytes of the records that were removed up to the log entry at ``index`` must go too."""
    _write_summary(w, summary(w)._replace(finished_at=index))


def delete(w: Writer, number: int, erase_id: bytes) -> None:
    """Delete the rows of a finished erasure."""
    before = summary(w)
    _write_summary(w, before._replace(size=before.size - len(read_definition(w, number) or b"")))
    for key in (_key(_DEFINITION, number), _key(_PROGRESS, number), _ID + erase_id):
        w.delete(Table.ERASURES, key)


def find(r: Reader, erase_id: bytes) -> int | None:
    """Return the number of the erasure with a caller's id, or None."""
    value = r.get(Table.ERASURES, _ID + erase_id)
    return None if value is None else int(_NUMBER.unpack(value)[0])


def read_definition(r: Reader, number: int) -> bytes | None:
    """Return what an erasure covers, or None if it is not kept."""
    return r.get(Table.ERASURES, _key(_DEFINITION, number))


def scan_definitions(r: Reader, after: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the definition of each erasure behind the number ``after``."""
    for key, value in r.scan(Table.ERASURES, _key(_DEFINITION, after) + b"\x00", _end_of(_DEFINITION)):
        yield _NUMBER.unpack_from(key, 1)[0], value


def read_progress(r: Reader, number: int) -> bytes | None:
    """Return how far an erasure has come, or None if it is not kept."""
    return r.get(Table.ERASURES, _key(_PROGRESS, number))


def write_progress(w: Writer, number: int, progress: bytes) -> None:
    """Store how far an erasure has come."""
    w.put(Table.ERASURES, _key(_PROGRESS, number), progress)


def running(r: Reader) -> list[int]:
    """List the numbers of the erasures that have not finished, oldest first."""
    return [
        _NUMBER.unpack_from(key, 1)[0] for key in r.scan_keys(Table.ERASURES, _RUNNING, _end_of(_RUNNING))
    ]


def _write_summary(w: Writer, totals: Summary) -> None:
    w.put(Table.ERASURES, _SUMMARY, _TOTALS.pack(*totals))


def _key(kind: bytes, number: int) -> bytes:
    return kind + _NUMBER.pack(number)


def _end_of(kind: bytes) -> bytes:
    return bytes((kind[0] + 1,))
