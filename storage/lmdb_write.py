"""Manages an LMDB environment's write transaction, its commits and its write-ahead log."""

from __future__ import annotations

import errno
import logging
import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, NoReturn

import lmdb

from holdfast.errors import ClosedError, StorageError, StorageFullError
from holdfast.storage import pieces
from holdfast.storage.damage import START_OVER
from holdfast.storage.environment import DAMAGE, Environment
from holdfast.storage.lmdb_view import UNSEALED, View, read_error
from holdfast.storage.overlay import Overlay
from holdfast.storage.port import MAX_KEY_BYTES, Table, Writer
from holdfast.storage.retry_cache import RetryCache
from holdfast.storage.scatter import DataFile, Scatter
from holdfast.storage.seal import SEAL_BYTES, SEED, seal
from holdfast.storage.write_ahead import (
    AHEAD_CHANGES,
    AHEAD_FILE,
    EPOCH,
    PUT,
    RELEASE,
    Change,
    Changes,
    Kind,
    WriteAhead,
    pack_epoch,
    unpack_epoch,
)

logger = logging.getLogger(__name__)

_NO_SPACE = frozenset((errno.ENOSPC, errno.EDQUOT))

_SEALED_AT_ONCE = 10_000
#: Looking up a member of an enum is slow, and every change is compared with this one.
_RETRIES = Table.RETRIES

#: Deleted rows count as used until LMDB commits, which a quiet broker could put off for days. So the store
#: commits once it has deleted this many bytes of log entries.
_COMMIT_FREED = 4 << 20

#: LMDB always uses two meta pages and one page for its main table.
_FIXED_PAGES = 3


def _is_full(error: lmdb.Error | OSError) -> bool:
    return isinstance(error, lmdb.MapFullError) or getattr(error, "code", None) in _NO_SPACE


def _remedy(error: lmdb.Error | OSError, folder: Path) -> str:
    code = error.errno if isinstance(error, OSError) else getattr(error, "code", None)
    # LMDB reports a write that a full disk cut short as an I/O error, so check the free space for EIO.
    if code in _NO_SPACE or (code == errno.EIO and _has_no_room(folder)):
        return "the disk is full: free space on it, and start this broker again"
    if isinstance(error, DAMAGE):
        return START_OVER
    restart = "end the process and start again"
    # A damaged page can make each commit fail with an I/O error, just as a failing disk can.
    return f"{restart}. If the error returns, {START_OVER}" if code == errno.EIO else restart


def _has_no_room(folder: Path) -> bool:
    try:
        return os.statvfs(folder).f_bavail == 0
    except OSError:
        return False


class LmdbWriter(View, Writer):
    __slots__ = ("_delete", "_note", "_pages_before", "_put", "_waits", "changed", "changes", "failed", "txn")

    def __init__(self, environment: Environment) -> None:
        try:
            self.txn: Any = environment.env.begin(write=True, buffers=True)
        except lmdb.Error as error:
            raise StorageError(f"cannot begin a write transaction: {error}") from error
        super().__init__(self.txn, environment)
        self._waits = environment.waits
        self._put = self.txn.put
        self._delete = self.txn.delete
        self.changed = False
        #: The pages of the log before the transaction's first deletion of an entry, or else 0.
        self._pages_before = 0
        #: The changes since the last record of the write-ahead log.
        self.changes = Changes()
        self._note = self.changes.note
        self.failed: str | None = None

    @property
    def freed(self) -> int:
        """Return the bytes by which the log has shrunk. Asking an entry for its size would read all of it."""
        return self._pages_before and (self._pages_before - self._log_pages()) * self._environment.page_size

    def _log_pages(self) -> int:
        return _pages_of(map(self._stat, (self._dbs[UNSEALED], self._environment.pieces)))

    def table_record(self, name: bytes) -> bytes:
        """Return LMDB's description of a table, as of the last commit."""
        return bytes(self._get(name, b""))

    def replay(self, changes: Iterable[Change]) -> None:
        """Reapply changes that were read from the write-ahead log."""
        self.changed = True
        for kind, table, key, value in changes:
            try:
                if table is UNSEALED:
                    self._delete_pieces(key)
                if kind is PUT and table is UNSEALED:
                    self._put_entry(key, value, append=False)
                elif kind is PUT:
                    self._put(key, value, True, True, False, self._dbs[table])
                else:
                    self._delete(key, b"", self._dbs[table])
            except lmdb.Error as error:
                self._fail(table, key, error)

    def put(self, table: Table, key: bytes, value: bytes) -> None:
        self.changed = True
        try:
            if table is UNSEALED:
                self._delete_pieces(key)
                self._put_entry(key, value, append=False)
            else:
                value += seal(key + value, SEED[table])
                self._put(key, value, True, True, False, self._dbs[table])
        except lmdb.Error as error:
            self._fail(table, key, error)
        self._note(PUT, table, key, value)

    def append(self, table: Table, key: bytes, value: bytes) -> None:
        self.changed = True
        try:
            if table is UNSEALED:
                placed = self._put_entry(key, value, append=True)
            else:
                value += seal(key + value, SEED[table])
                placed = self._put(key, value, True, True, True, self._dbs[table])
        except lmdb.Error as error:
            self._fail(table, key, error)
        if not placed:  # LMDB does not raise for a key that is out of order.
            self.failed = "append out of order"
            raise StorageError(f"append out of order to table {table.value}: key {key.hex()}")
        self._note(PUT, table, key, value)

    def extend(self, table: Table, rows: list[tuple[bytes, bytes]]) -> None:
        """Append many rows to a staged environment, which has no write-ahead log to note them in."""
        self.changed = True
        if table is not UNSEALED:
            seed = SEED[table]
            rows = [(key, value + seal(key + value, seed)) for key, value in rows]
        try:
            if table is UNSEALED and any(len(value) >= pieces.SIZE for _, value in rows):
                placed = sum(self._put_entry(key, value, append=True) for key, value in rows)
            else:
                _, placed = self._cursor(self._dbs[table]).putmulti(rows, append=True)
        except lmdb.Error as error:
            invalid = (key for key, _ in rows if not 0 < len(key) <= MAX_KEY_BYTES)
            self._fail(table, next(invalid, rows[0][0]), error)
        if placed < len(rows):
            self.failed = "append out of order"
            raise StorageError(f"append out of order to table {table.value}: from key {rows[0][0].hex()} on")

    def delete(self, table: Table, key: bytes) -> bool:
        try:
            if table is UNSEALED:
                self._pages_before = self._pages_before or self._log_pages()
                self._delete_pieces(key)
            gone: bool = self._delete(key, b"", self._dbs[table])
        except lmdb.Error as error:
            self._fail(table, key, error)
        if gone:
            self.changed = True
            self._note(Kind.DELETE, table, key, b"")
        return gone

    def _put_entry(self, key: bytes, value: bytes, *, append: bool) -> bool:
        """Store a log entry, in pieces if it is large. Return False if an appended key is out of order."""
        db = self._dbs[UNSEALED]
        if len(value) < pieces.SIZE:
            return bool(self._put(key, value, True, True, append, db))
        began, in_pieces = self._waits.processor_clock(), pieces.are_allowed(self)
        placed = self._put(
            key, memoryview(value)[: pieces.SIZE] if in_pieces else value, True, True, append, db
        )
        if placed and in_pieces:
            self._cursor(self._environment.pieces).putmulti(pieces.after_first(key, value))
        self._waits.add_large_write(began)
        return bool(placed)

    def _delete_pieces(self, key: bytes) -> None:
        number = 1
        while self._delete(pieces.key_of(key, number), b"", self._environment.pieces):
            number += 1

    def raise_if_failed(self) -> None:
        """Raise StorageError if a write of this transaction has failed."""
        if self.failed is not None:
            raise StorageError(f"the transaction failed and must be aborted: {self.failed}")

    def _fail(self, table: Table, key: bytes, error: lmdb.Error) -> NoReturn:
        # After a failure, such as a full disk, LMDB's next error would look like damage.
        self.raise_if_failed()
        self.failed = str(error)
        if _is_full(error):
            raise StorageFullError(f"no space to write table {table.value}: {error}") from error
        if not 0 < len(key) <= MAX_KEY_BYTES:
            raise StorageError(
                f"key of {len(key)} bytes in table {table.value}; 1 to {MAX_KEY_BYTES} allowed"
            ) from error
        cure = f"; {START_OVER}" if isinstance(error, DAMAGE) else ""
        raise StorageError(f"writing table {table.value} failed: {error}{cure}") from error

    def seal_rows(self, table: Table) -> None:
        """Add a seal to each row of a table that was written in format 1."""
        db = self._dbs[table]
        last: bytes | None = None
        while True:
            rows: list[tuple[bytes, bytes]] = []
            try:
                cursor = self._cursor(db)
                found = cursor.first() if last is None else cursor.set_range(last + b"\x00")
                while found and len(rows) < _SEALED_AT_ONCE:
                    rows.append((bytes(cursor.key()), bytes(cursor.value())))
                    found = cursor.next()
            except lmdb.Error as error:
                raise read_error(table, error) from error
            if not rows:
                return
            for key, value in rows:
                self.put(table, key, value)
            self.changes.clear()  # These changes go straight into a commit, not into the write-ahead log.
            last = rows[-1][0]


def _used_pages(environment: Environment) -> int:
    try:
        with environment.env.begin() as txn:
            stats = [txn.stat(db) for db in (*environment.dbs.values(), environment.pieces)]
    except lmdb.Error as error:
        raise StorageError(f"cannot count the pages in use: {error}; {START_OVER}") from error
    return _FIXED_PAGES + _pages_of(stats)


def _pages_of(stats: Iterable[Mapping[str, Any]]) -> int:
    return sum(stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"] for stat in stats)


class WriteSide:
    """Manages the write transaction of one environment, on one thread.

    With ``staged`` the environment is not live yet, so a full disk does not end the process.
    """

    __slots__ = (
        "_ahead",
        "_counted",
        "_epoch",
        "_failed",
        "_file",
        "_scatter",
        "_staged",
        "_writer",
        "commits",
        "environment",
        "overlays",
        "retry_cache",
    )

    def __init__(self, environment: Environment, *, staged: bool = False) -> None:
        self.environment = environment
        self._staged = staged
        self._writer: LmdbWriter | None = None
        self._failed: str | None = None
        self.commits = 0
        self._counted = (-1, 0)  # This caches (number of commits, pages in use).
        #: The number of commits since the environment was created, as stored in the row ``EPOCH``.
        self._epoch = 0
        self._ahead: WriteAhead | None = None
        self._file: DataFile | None = None
        #: This counts the pages of the open transaction. A staged environment has none, because its owner
        #: decides when to commit.
        self._scatter: Scatter | None = None
        #: The overlays of the last commit and of the commit in progress. One tuple lets readers get both
        #: atomically.
        self.overlays: tuple[Overlay, Overlay | None] = (Overlay(0), None)
        self.retry_cache = RetryCache()
        if not staged:
            self.in_use()

    def _open_ahead(self) -> None:
        """Open the write-ahead log, and commit the changes that an earlier process left in it."""
        self._ahead = ahead = WriteAhead(self.environment.path)
        try:
            with self.environment.env.begin() as txn:
                self._epoch = unpack_epoch(txn.get(EPOCH))
                release = txn.get(RELEASE, db=self.environment.dbs[Table.META]) or b""
            changes = ahead.recover(self._epoch, release[:-SEAL_BYTES])
            if changes:
                self._writer = LmdbWriter(self.environment)
                self._writer.replay(changes)
                self.commit()
            self.overlays = (Overlay(self._epoch), None)
            ahead.prepare(self._epoch)
        except StorageFullError as error:
            if self._writer is not None:
                raise
            # Without a write-ahead log, every ``persist`` becomes a full commit.
            logger.info("nothing is written ahead of commits: %s", error)
            self.close_ahead()
        except lmdb.Error as error:
            raise StorageError(f"cannot read the number of the last commit: {error}; {START_OVER}") from error

    @property
    def failed(self) -> str | None:
        """Return the failure after which nothing may be read or written, or None."""
        return self._failed

    def used_pages(self) -> int:
        """Return the pages in use at the last commit, without those of the free list.

        Pages are counted on demand, because inspecting every table would cost more than a commit's writes.
        """
        commits = self.commits
        if self._counted[0] != commits:
            # Cache the commit count from before the measurement, so that a concurrent commit invalidates the
            # result.
            self._counted = (commits, _used_pages(self.environment))
        return self._counted[1]

    @property
    def dirty(self) -> bool:
        return self._writer is not None and bool(self._writer.changes.list)

    @property
    def is_scattered(self) -> bool:
        """Tell whether the open transaction has changed enough pages; see ``Store.is_scattered``."""
        writer, scatter = self._writer, self._scatter
        if writer is None or scatter is None or writer.failed is not None or not writer.changes.list:
            return False
        changes = writer.changes
        scatter.note(changes.list[changes.counted :])
        changes.counted = len(changes.list)
        return scatter.is_at_limit()

    @property
    def _uncommitted(self) -> bool:
        if self._writer is not None and self._writer.changed:
            return True
        return self._ahead is not None and self._ahead.holds

    def writer(self) -> Writer:
        writer = self._writer
        if writer is None:
            if self._failed is not None:
                raise StorageError(self._failed)
            writer = self._writer = LmdbWriter(self.environment)
            self._scatter = None if self._file is None else Scatter(self._file, writer.table_record)
            if self._ahead is not None and self._ahead.holds:
                # An aborted transaction had persisted some changes, which must be applied again.
                writer.replay(persisted := self._ahead.recover(self._epoch))
                if self._scatter is not None:
                    self._scatter.note(persisted)
        return writer

    @property
    def opened(self) -> LmdbWriter:
        """Return the open transaction, begun by ``writer``."""
        if self._writer is None:
            raise ClosedError("no write transaction is open")
        return self._writer

    def commit(self) -> None:
        if self._failed is not None:
            raise StorageError(self._failed)
        if not self._uncommitted:
            return
        self.writer()
        writer = self.opened
        writer.raise_if_failed()
        self._writer = self._scatter = None
        self._note_retries(writer.changes.list[writer.changes.shown :])
        # Publish the new overlay first, so that a reader who sees the commit finds its overlay.
        self.overlays = (self.overlays[0], Overlay(self._epoch + 1))
        try:
            writer.txn.put(EPOCH, pack_epoch(self._epoch + 1))
            writer.txn.commit()
            if self._ahead is not None:
                self._ahead.start(self._epoch + 1)
        except (lmdb.Error, OSError) as error:
            # EIO counts as a full disk too, because LMDB reports a write that was cut short as an I/O error.
            if self._staged and (_is_full(error) or getattr(error, "code", None) == errno.EIO):
                raise StorageFullError(f"no space for the snapshot: {error}") from error
            # The process must end: the commit may not be on disk, and a second fsync may falsely succeed.
            self.fail(f"a commit failed: {error}; {_remedy(error, self.environment.path)}")
            raise StorageError(self._failed or "") from error
        self.commits += 1
        self._epoch += 1
        self.overlays = (self.overlays[1] or Overlay(self._epoch), None)
        self.retry_cache.show()

    def persist(self) -> None:
        """Make the open transaction durable, by the write-ahead log if possible; see ``Store.persist``."""
        if self._failed is not None:
            raise StorageError(self._failed)
        writer, ahead = self._writer, self._ahead
        if writer is not None and not writer.changes.list:
            return
        if (
            writer is None
            or ahead is None
            or writer.failed is not None
            or writer.changes.size > AHEAD_CHANGES
        ):
            self.commit()
            return
        if self.is_scattered:
            self.commit()
            self.environment.waits.scattered_commits += 1
            return
        try:
            done = ahead.append(writer.changes.list)
        except OSError as error:
            # The process must end, as after a failed commit, because the record may or may not be on disk.
            self.fail(f"writing ahead failed: {error}; {_remedy(error, self.environment.path)}")
            raise StorageError(self._failed or "") from error
        if not done:
            self.commit()
            return
        self.show()
        writer.changes.clear()

    def show(self) -> None:
        """Make the open transaction's changes visible to new readers; see ``Store.show``."""
        if self._failed is not None:
            raise StorageError(self._failed)
        writer = self._writer
        if writer is None or not writer.changed:
            return
        changes = writer.changes
        if changes.shown_size > AHEAD_FILE or writer.failed is not None or writer.freed >= _COMMIT_FREED:
            # Commit to free deleted pages, and to keep the overlay no larger than the write-ahead log plus
            # one transaction.
            self.commit()
        elif changes.shown < len(changes.list):
            self._note_retries(unseen := changes.list[changes.shown :])
            self.overlays[0].take(unseen)
            self.retry_cache.show()
            changes.shown = len(changes.list)
            changes.shown_size = changes.size

    def _note_retries(self, changes: Iterable[Change]) -> None:
        for _, table, key, _ in changes:
            if table is _RETRIES:
                self.retry_cache.note(key)

    def close(self) -> None:
        """Abort the open transaction, and close the files."""
        self._drop()
        self.close_ahead()
        if self._file is not None:
            self._file.close()
            self._file = None

    def close_ahead(self) -> None:
        """Close the write-ahead log."""
        if self._ahead is not None:
            self._ahead.close()
            self._ahead = None

    def fail(self, why: str) -> None:
        """Refuse everything from now on."""
        self._failed = why

    def in_use(self) -> None:
        """Make the environment the live one, and open its write-ahead log."""
        self._staged = False
        self._open_ahead()
        self._file = DataFile(self.environment)

    def _drop(self) -> bool:
        writer, self._writer, self._scatter = self._writer, None, None
        if writer is not None:
            writer.txn.abort()
        return writer is not None

    def abort(self) -> None:
        if self._drop():
            overlay = Overlay(self._epoch)
            if self._ahead is not None and self._ahead.holds:
                overlay.take(self._ahead.recover(self._epoch))
            self.retry_cache.forget()
            self.overlays = (overlay, None)
            self.retry_cache.show()
