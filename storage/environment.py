"""Opens an LMDB environment, shares it among readers, and closes it after the last one.

An environment may be replaced under running readers (a snapshot is installed)
or closed under them (shutdown). LMDB gives no protection there: closing it
while another thread is inside a read is a crash. So readers are counted, and
the last reader closes the environment.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import lmdb

from holdfast.common.ownership import inherit_owner
from holdfast.errors import ClosedError, StorageError
from holdfast.storage import pieces
from holdfast.storage.damage import START_OVER
from holdfast.storage.hints.faults import FaultWatch
from holdfast.storage.hints.page_cache import PageCache
from holdfast.storage.hints.support import NoHintsError, open_page_cache
from holdfast.storage.port import Table
from holdfast.storage.waits import Waits
from holdfast.storage.write_ahead import EPOCH

#: This many reader slots are enough for all concurrent reads and exports of a broker.
_MAX_READERS = 512

#: LMDB raises these errors for a damaged file. Some damage spoils a transaction without an error, so that
#: only its next call fails, with ``BadTxnError``.
DAMAGE = (
    lmdb.BadTxnError,
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
    lmdb.VersionMismatchError,
)

#: This script reads every page that is in use. It makes a compacting copy, which also reads the free list. It
#: also scans the large values, because the copy skips them.
_READ_ALL = """
import lmdb, os, sys
env = lmdb.open(sys.argv[1], readonly=True, lock=False, max_dbs=len(sys.argv))
env.copyfd(os.open(os.devnull, os.O_WRONLY), compact=True)
for name in sys.argv[2:]:
    with env.begin(env.open_db(name.encode(), create=False)) as txn:
        for row in txn.cursor():
            pass
"""

TABLE_NAMES = (*(table.value for table in Table), pieces.TABLE.decode())

Database = Any  # This is py-lmdb's handle of a named table, whose class is private.


class Environment:
    """Holds an open LMDB environment and its tables.

    LMDB's default flags are deliberate, because they fsync each commit and its meta page.

    Raises:
        StorageError: the environment cannot be opened.
    """

    def __init__(self, path: Path, map_size: int, waits: Waits) -> None:
        self.path = path
        self.map_size = map_size
        self.waits = waits
        self.faults = FaultWatch()
        #: This is None where hints cannot work, and ``hints_off`` then says why.
        self.page_cache: PageCache | None = None
        self.hints_off = ""
        self._lock = threading.Lock()
        self._users = 0
        self._closing: Callable[[], None] | None = None
        self._closed = False
        try:
            path.mkdir(parents=True, exist_ok=True)
            # Set the files' owner before LMDB opens them. ``inherit_owner`` opens and closes each file, and
            # closing any descriptor of a file would release LMDB's locks on that file.
            for name in ("data.mdb", "lock.mdb"):
                inherit_owner(path / name, within=path.parent, create=True)
            try:
                self.page_cache = open_page_cache(path / "data.mdb", waits)
            except NoHintsError as error:
                self.hints_off = str(error)
            self.env: lmdb.Environment = lmdb.open(
                str(path),
                map_size=map_size,
                subdir=True,
                max_dbs=len(TABLE_NAMES),
                # The kernel would read up to megabytes around each page. Hints read what is needed instead.
                readahead=self.page_cache is None,
                max_readers=_MAX_READERS,
                # Reuse read transactions, so that beginning a read costs only a microsecond.
                max_spare_txns=16,
                mode=0o640,
            )
            self._check_size()
            self._check_names()
            self.dbs: dict[Table, Database] = {
                table: self.env.open_db(table.value.encode()) for table in Table
            }
            self.pieces: Database = self.env.open_db(pieces.TABLE)
            self.page_size: int = self.env.stat()["psize"]
        except (lmdb.Error, OSError, StorageError) as error:
            if self.page_cache is not None:
                self.page_cache.close()
            if isinstance(error, StorageError):
                raise
            # The lmdb package reports EACCES as ReadonlyError.
            denied = isinstance(error, lmdb.ReadonlyError | PermissionError)
            cure = "; give the data directory to the broker's user with `chown -R`" if denied else ""
            cure = f"; {START_OVER}" if isinstance(error, DAMAGE) else cure
            raise StorageError(f"cannot open the environment {path}: {error}{cure}") from error

    def _check_size(self) -> None:
        """Refuse a truncated file, in which a read would end the process with SIGBUS."""
        file = self.path / "data.mdb"
        if file.stat().st_size >= (self.env.info()["last_pgno"] + 1) * self.env.stat()["psize"]:
            return
        # A short file may still be intact, because LMDB never writes pages that one transaction both
        # allocates and frees. So read every page in a child process, and see whether the child crashes.
        command = [sys.executable, "-c", _READ_ALL, str(self.path), *TABLE_NAMES]
        status = subprocess.run(command, capture_output=True, check=False).returncode
        # Other signals come from outside, as when a service is stopped, and say nothing about the file.
        if -status in (signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT):
            self.env.close()
            raise StorageError(f"{file} is truncated; {START_OVER}")

    def _check_names(self) -> None:
        """Refuse a table whose name is damaged, because LMDB would create an empty one in its place."""
        with self.env.begin() as txn:
            found = set(txn.cursor().iternext(values=False)) - {EPOCH}
        known = {name.encode() for name in TABLE_NAMES}
        # An older release has only fewer tables, and a newer release only more. So a store with both unknown
        # and missing tables is damaged.
        if found - known and known - found:
            self.env.close()
            raise StorageError(f"the list of tables in {self.path} is damaged; {START_OVER}")

    def enter(self) -> bool:
        """Register a reader. Return False if the environment is retired or closed."""
        with self._lock:
            if self._closing is not None or self._closed:
                return False
            self._users += 1
            return True

    def leave(self) -> None:
        """Unregister a reader. The last reader of a retired environment closes it."""
        with self._lock:
            self._users -= 1
            last = self._users == 0 and self._closing is not None
        if last:
            self._close()

    def retire(self, after_close: Callable[[], None]) -> None:
        """Close as soon as no reader is left, then call ``after_close`` (once, on that thread).

        Raises:
            ClosedError: it has been retired before.
        """
        with self._lock:
            if self._closing is not None or self._closed:
                raise ClosedError(f"the environment {self.path} is closed")
            self._closing = after_close
            idle = self._users == 0
        if idle:
            self._close()

    def _close(self) -> None:
        with self._lock:
            if self._closed:
                return
            self._closed = True
            after_close = self._closing
        self.env.close()
        if self.page_cache is not None:
            self.page_cache.close()
        if after_close is not None:
            after_close()
