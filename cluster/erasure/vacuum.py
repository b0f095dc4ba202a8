"""Copies what a stopped broker still needs into a fresh environment, so that no other byte stays on its disk.

The copy holds every table, the applied log entries stripped down to the batches that are still wanted, and
the entries that are not applied yet. It replaces the old environment in one atomic step, as a snapshot does.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass

from holdfast.cluster.commands import decode_entry
from holdfast.cluster.configuration import applied_level
from holdfast.cluster.erasure.stripping import strip
from holdfast.common.feature_levels import STRIPPED_ENTRIES
from holdfast.errors import FailedPreconditionError, StorageError, StorageFullError
from holdfast.storage import erasures, journal, partitions, rewrites
from holdfast.storage.port import WHOLE, Reader, Staged, Store, Table

#: Called with the bytes copied so far, and an estimate of all bytes.
Report = Callable[[int, int], None]

_COMMIT_BYTES = 8 << 20
#: Free space beyond the copy itself, for its write-ahead log and for pages that its commits replace.
_MARGIN_BYTES = 4 << 20


@dataclass(frozen=True, slots=True)
class Vacuumed:
    """Describes a finished vacuum.

    Attributes:
        index: the log index up to which the broker had applied the log.
        erasures: the number of erasures that the broker knows of; their bytes are gone.
        stripped: the number of log entries from which something was removed.
    """

    index: int
    erasures: int
    stripped: int


def vacuum(store: Store, report: Report = lambda done, total: None) -> Vacuumed:
    """Replace the content of a store that no engine uses. After any error the store is as it was.

    Raises:
        FailedPreconditionError: an erasure has not finished on this broker.
        StorageFullError: the disk cannot hold the copy.
        StorageError: a row is damaged, or the disk failed.
    """
    with store.read() as r:
        meta = journal.read_meta(r)
        _check_finished(r, meta)
        usage = store.usage()
        size = max(usage.used - _dropped_bytes(r, meta), 0)
        if usage.disk_free < size + _MARGIN_BYTES:
            raise StorageFullError(
                f"the copy needs {(size + _MARGIN_BYTES) >> 20:,} MiB, and the disk has "
                f"{usage.disk_free >> 20:,} MiB free",
                metadata={"needed": str(size + _MARGIN_BYTES), "free": str(usage.disk_free)},
            )
        known = erasures.summary(r).last_number
        staged = store.stage()
        try:
            copy = _Copy(r, staged, lambda done: report(done, max(size, done)))
            report(0, size)
            copy.tables()
            stripped = copy.log(meta)
        except BaseException:
            staged.discard()
            raise
    try:
        staged.install()
    finally:
        staged.discard()
    return Vacuumed(meta.applied_index, known, stripped)


def _check_finished(r: Reader, meta: journal.RaftMeta) -> None:
    """Refuse a vacuum that would keep records which an erasure is about to remove."""
    waiting = (journal.expect(r, index) for index in range(meta.applied_index + 1, meta.last_index + 1))
    if erasures.running(r) or any(map(_begins_erasure, waiting)):
        raise FailedPreconditionError(
            "a withdrawal or an erase has not finished on this broker, so a vacuum would keep its records; "
            "nothing was changed. Start the broker, wait for the end, and stop the broker again"
        )


def _begins_erasure(row: journal.JournalRow) -> bool:
    if row.kind != journal.EntryKind.COMMAND:
        return False
    ops = (each.op for each in decode_entry(row.command)[1])
    return any(op.HasField("erase") or op.audited.op.HasField("erase") for op in ops)


def _dropped_bytes(r: Reader, meta: journal.RaftMeta) -> int:
    """Count the bytes of the applied entries that only the log keeps."""
    keys = r.scan_keys(
        Table.JOURNAL, journal.row_key(meta.base_index), journal.row_key(meta.applied_index + 1)
    )
    unwanted = (journal.index_of(key) for key in keys if r.get(Table.REFS, key) is None)
    return sum(len(journal.read_slice(r, index, 0, WHOLE) or b"") for index in unwanted)


class _Copy:
    """Fills the fresh environment, and commits often enough to bound the memory of its transaction."""

    def __init__(self, r: Reader, staged: Staged, report: Callable[[int], None]) -> None:
        self._r, self._staged, self._report = r, staged, report
        self._copied = self._committed = 0

    def tables(self) -> None:
        """Copy every table but the log."""
        for table in Table:
            if table is not Table.JOURNAL:
                for key, value in (
                    journal.meta_without_dropped(self._r) if table is Table.META else self._r.scan(table)
                ):
                    self._staged.writer().append(table, key, value)
                    self._count(len(key) + len(value))

    def log(self, meta: journal.RaftMeta) -> int:
        """Copy the entries that are still needed, and return how many were stripped."""
        r, applied, stripped = self._r, meta.applied_index, 0
        term = journal.verified_term(r, applied)
        if term is None:
            raise journal.missing(applied)
        strips = applied_level(r) >= STRIPPED_ENTRIES.level
        # Index rows are ordered by partition, and there may be more than fit into memory. SQLite sorts
        # their positions in a temporary file, which has no name and so never outlives the process.
        with closing(sqlite3.connect("")) as db:
            try:
                db.execute("CREATE TABLE batches (entry, position, length)")
                db.executemany("INSERT INTO batches VALUES (?, ?, ?)", _batches(r))
                db.execute("CREATE INDEX by_entry ON batches (entry, position, length)")
            except sqlite3.Error as error:
                raise StorageError(
                    f"cannot sort the index in a temporary file: {error}; nothing was changed. "
                    "Set TMPDIR to a directory with free space"
                ) from error
            for key, value in journal.referenced_rows(r):
                row = whole = journal.parse_value(journal.index_of(key), value)
                if strips:
                    query = "SELECT position, length FROM batches WHERE entry = ? ORDER BY position"
                    row = strip(whole, db.execute(query, (whole.index,)), applied)
                stripped += row is not whole
                self._add(row)
        w = self._staged.writer()
        journal.set_base(w, applied, term)
        journal.set_commit(w, max(meta.commit_index, applied))
        journal.set_vacuumed(w, applied)
        for index in range(applied + 1, meta.last_index + 1):
            self._add(journal.expect(r, index))
        return stripped

    def _add(self, row: journal.JournalRow) -> None:
        self._staged.writer().append(Table.JOURNAL, journal.row_key(row.index), journal.value_of(row))
        self._count(len(row.command))

    def _count(self, size: int) -> None:
        self._copied += size
        if self._copied - self._committed >= _COMMIT_BYTES:
            self._committed = self._copied
            self._staged.commit()
            self._report(self._copied)


def _batches(r: Reader) -> Iterator[tuple[int, int, int]]:
    """Yield the log index, the position and the length of every batch that is wanted.

    Raises:
        DamagedRowError: an index row is missing; its batch must not be stripped before it is repaired.
    """
    for topic_id, partition, state in partitions.scan_states(r):
        first = partitions.local_start(r, topic_id, partition, state)
        for row in rewrites.rows_between(r, topic_id, partition, first, state.next_offset):
            if row.length:
                yield row.log_index, row.position, row.length
