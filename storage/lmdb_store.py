"""Implements the store port on LMDB, for real brokers.

One thread writes: everything of an engine turn goes into one transaction with
one fsync (``lmdb_write``). Any thread reads: a read is a snapshot, and what it
returns is copied, because LMDB's buffers die with the transaction (``lmdb_view``).

On a machine with two cores ``journal.append`` takes 2.5 us for 100 B and about 15 us for 100 KB (one copy to
join, one CRC, one copy into the page), ``partitions.append_batch`` 2.1 us, ``index_at`` 1.5 us, and a
``read()`` with one ``get`` 2 us.
"""

from __future__ import annotations

import errno
import logging
import os
import sys
import threading
from pathlib import Path
from types import TracebackType
from typing import Any

import lmdb

from holdfast.errors import ClosedError, StorageError, UnavailableError
from holdfast.storage.damage import START_OVER
from holdfast.storage.environment import Environment
from holdfast.storage.lmdb_view import UNSEALED, View
from holdfast.storage.lmdb_write import WriteSide
from holdfast.storage.overlay import OverlaidView, Overlay
from holdfast.storage.port import ChunkSource, ColdGuard, Reader, Staged, Table, Usage, Writer
from holdfast.storage.slack import estimate_slack
from holdfast.storage.waits import Waits
from holdfast.storage.write_ahead import EPOCH

logger = logging.getLogger(__name__)

#: The map takes address space, not disk or memory. Its size is fixed, because it cannot grow during reads.
DEFAULT_MAP_SIZE = 1 << 40
#: A snapshot, a vacuum and a restore map a second environment beside the first. The program itself divides
#: the 128 TiB of a process, and the larger part, 85 TiB on x86-64, must hold both maps.
MAX_MAP_SIZE = 40 << 40

#: A reader tries at most this many times to begin a read. A try fails only if the writer commits during it.
_TRIES = 1000


def map_size_for(data_bytes: int) -> int:
    """Return the size of a map for this much data, with room for the free pages in the file."""
    return min(max(DEFAULT_MAP_SIZE, 2 * data_bytes), MAX_MAP_SIZE)


def file_bytes(path: Path) -> int:
    """Return the length of an environment's data file, or 0 if opening the environment will find no file."""
    try:
        return (path / "data.mdb").stat().st_size
    except OSError:
        return 0


class _Snapshot:
    """Manages one read transaction as a context manager."""

    __slots__ = ("_buffers", "_environment", "_store", "_txn", "base")

    def __init__(self, store: LmdbStore, buffers: bool = True) -> None:
        self._buffers = buffers
        self._store = store
        self._environment: Environment | None = None
        self._txn: Any = None
        #: The view of LMDB without the overlay.
        self.base: View

    def __enter__(self) -> Reader:
        side = self._store._enter()
        self._environment = environment = side.environment
        retry_mark = side.retry_cache.mark
        try:
            overlay = self._begin(side)
        except lmdb.Error as error:
            environment.leave()
            raise StorageError(f"cannot begin a read: {error}") from error
        except StorageError:
            environment.leave()
            raise
        self.base = View(self._txn, environment, buffers=self._buffers)
        version = overlay.version
        view: Reader = OverlaidView(self.base, overlay, version) if version else self.base
        view.chunks, view.on_cold, view.retry_mark = self._store.chunks, self._store.on_cold, retry_mark
        return view

    def _begin(self, side: WriteSide) -> Overlay:
        """Begin a read transaction, and return the overlay for the commit that it sees.

        Raises:
            StorageError: it sees a commit that this process has not made.
        """
        for _ in range(_TRIES):
            overlays = side.overlays
            env = side.environment.env
            self._txn = txn = env.begin(buffers=True) if self._buffers else env.begin()
            epoch_row = bytes(txn.get(EPOCH, b""))
            for overlay in overlays:
                if overlay is not None and overlay.epoch_row == epoch_row:
                    return overlay
            # The writer has committed since ``overlays`` was read, so try again.
            txn.abort()
        self._txn = None
        raise StorageError(f"another process has written {side.environment.path}; {START_OVER}")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._environment is not None
        self._txn.abort()
        # py-lmdb frees the reader slot only when the transaction object is collected. A caller, such as a
        # waiting coroutine, might still hold the view, so the view must drop its references to the
        # transaction.
        self.base.let_go()
        self._txn = None
        self._environment.leave()


class Housing:
    """Manages the folders of a store's environments. Brokers use ``data_directory.DataDirectory``."""

    def fresh(self) -> Path:
        """Return the path for a new environment, which a restart ignores until ``switch``."""
        raise StorageError("this store has no data directory to stage a snapshot in")

    def switch(self, path: Path) -> None:
        """Make ``path`` the environment a restart opens: durable and atomic."""
        raise StorageError("this store has no data directory to install a snapshot in")

    def remove(self, path: Path) -> None:
        """Delete a closed environment that is no longer needed."""

    def closed(self) -> None:
        """Release the directory after the store has closed its files."""


class LmdbStore:
    """Implements ``Store`` on LMDB.

    Args:
        path: directory of the environment; made when missing.
        quota_bytes: bound on pages in use that ``usage`` reports.
        map_size: address space for the map, above any quota; fixed while open.
        housing: provides folders for snapshots; without it ``stage`` raises StorageError.
        ahead_bytes: the disk space to reserve beyond the end of the data, so that essential writes succeed
            after other programs have filled the disk.

    Raises:
        StorageError: the environment cannot be opened.
    """

    chunks: ChunkSource | None = None
    on_cold: ColdGuard | None = None

    def __init__(
        self,
        path: Path,
        *,
        quota_bytes: int,
        map_size: int = DEFAULT_MAP_SIZE,
        housing: Housing | None = None,
        ahead_bytes: int = 0,
    ) -> None:
        self._quota = quota_bytes
        self._map_size = map_size
        self._housing = housing or Housing()
        #: A broker gives these totals their clocks.
        self.waits = Waits()
        self._side = WriteSide(Environment(path, map_size, self.waits))
        self._closed = False
        self._ahead = ahead_bytes
        self._reserved_to = 0
        self._reserved_after = -1
        self._removers: list[threading.Thread] = []
        self._removing = threading.Lock()
        self._reserve_ahead()

    @property
    def path(self) -> Path:
        """Return the directory of the environment in use."""
        return self._side.environment.path

    @property
    def page_size(self) -> int:
        return self._side.environment.page_size

    @property
    def hints_off(self) -> str:
        return self._side.environment.hints_off

    def warn_if_hints_are_off(self) -> None:
        """Log the cause and the cure, if the environment in use has no hints."""
        if self.hints_off:
            logger.warning("reads of old data may delay other calls. %s", self.hints_off)

    def read(self, *, whole_rows: bool = False) -> _Snapshot:
        return _Snapshot(self, buffers=not whole_rows)

    def writer(self) -> Writer:
        if self._closed:
            raise ClosedError("the store is closed")
        return self._side.writer()

    @property
    def dirty(self) -> bool:
        return self._side.dirty

    @property
    def is_scattered(self) -> bool:
        return self._side.is_scattered

    def commit(self) -> None:
        if self._closed:
            raise ClosedError("the store is closed")
        self._side.commit()
        self._reserve_ahead()

    def persist(self) -> None:
        if self._closed:
            raise ClosedError("the store is closed")
        self._side.persist()
        self._reserve_ahead()

    def show(self) -> None:
        if self._closed:
            raise ClosedError("the store is closed")
        self._side.show()

    def abort(self) -> None:
        self._side.abort()

    def usage(self) -> Usage:
        side = self._side
        page = side.environment.page_size
        if not side.environment.enter():
            raise ClosedError("the store is closed")
        try:
            used = side.used_pages() * page
            extent = (side.environment.env.info()["last_pgno"] + 1) * page
        finally:
            side.environment.leave()
        return Usage(used, self._quota, self._disk_free(), max(0, extent - used))

    def estimate_slack(self) -> int:
        environment = self._enter().environment
        try:
            return estimate_slack(environment)
        finally:
            environment.leave()

    def stored(self, table: Table, key: bytes) -> bytes | None:
        """Return a row's committed bytes, including the seal, without checking them."""
        with (snapshot := _Snapshot(self)):
            return snapshot.base.raw(table, key)

    def seal_rows(self) -> None:
        """Add a checksum (seal) to each row outside the journal, to migrate from format 1 to 2."""
        self.writer()
        writer = self._side.opened
        for table in Table:
            if table is not UNSEALED:
                writer.seal_rows(table)

    def stage(self) -> Staged:
        if self._closed:
            raise ClosedError("the store is closed")
        environment = Environment(self._housing.fresh(), self._map_size, self.waits)
        return _StagedLmdb(self, WriteSide(environment, staged=True))

    def close(self) -> None:
        """Drop the open transaction and close once no reader is left."""
        if self._closed:
            return
        self._closed = True
        self._side.close()
        with self._removing:
            removers = list(self._removers)
        for remover in removers:
            remover.join()
        self._side.environment.retire(self._housing.closed)

    def _enter(self) -> WriteSide:
        while True:
            side = self._side
            if side.failed is not None:
                # This error sends the reader to another broker, which can still serve it.
                raise UnavailableError(f"the broker is ending; use another one: {side.failed}")
            if side.environment.enter():
                return side
            if self._closed:
                raise ClosedError("the store is closed")
            # A snapshot replaced the environment meanwhile, so retry with the new one.

    def _reserve_ahead(self) -> None:
        """Reserve disk space, so that terms, votes, deletions and acks can be written on a full disk."""
        if not self._ahead or self._side.commits == self._reserved_after:
            return
        self._reserved_after = self._side.commits
        environment = self._side.environment
        extent = (environment.env.info()["last_pgno"] + 1) * environment.page_size
        if extent + self._ahead // 2 <= self._reserved_to:
            return
        try:
            _allocate(environment.path / "data.mdb", extent, self._ahead)
        except OSError as error:
            # The store works without the reservation as long as the disk has room.
            logger.debug("no space reserved beyond the data: %s", error)
            # Do not retry at every commit, but only after the file has grown by another MiB.
            self._reserved_to = extent + self._ahead // 2 + (1 << 20)
        else:
            self._reserved_to = extent + self._ahead

    def _disk_free(self) -> int:
        # This is not cached, because a fast writer soon makes the value wrong.
        try:
            stat = os.statvfs(self.path)
        except OSError as error:
            raise StorageError(f"cannot read the free space of the disk: {error}") from error
        return stat.f_bavail * stat.f_frsize

    def _check_switch(self) -> None:
        if self._closed:
            raise ClosedError("the store is closed")
        if self._side.dirty:
            raise StorageError("cannot install a snapshot: the open transaction has changes")

    def _switch(self, side: WriteSide) -> None:
        self._side.abort()
        try:
            self._housing.switch(side.environment.path)
            side.in_use()
        except BaseException as error:
            # It is unknown whether a restart will open the old or the new environment. So this process must
            # not write to or remove either of them.
            self._side.fail(f"installing a snapshot failed; end the process and start again: {error}")
            raise
        self._side.close()
        old = self._side.environment
        self._side = side
        self._reserved_to = 0
        self._reserved_after = -1
        old.retire(lambda: self._remove_later(old.path))
        if self.hints_off != old.hints_off:
            self.warn_if_hints_are_off()

    def _remove_later(self, path: Path) -> None:
        # A thread deletes the files, because that is slow and the caller may be on the event loop. The lock
        # is needed because the last readers of two environments may leave at once.
        with self._removing:
            self._removers = [t for t in self._removers if t.is_alive()]
            remover = threading.Thread(target=self._housing.remove, args=(path,), daemon=True)
            remover.start()
            self._removers.append(remover)


class _StagedLmdb:
    """Holds a fresh environment next to the one in use; see ``port.Staged``."""

    def __init__(self, store: LmdbStore, side: WriteSide) -> None:
        self._store = store
        self._side: WriteSide | None = side

    def writer(self) -> Writer:
        return self._open().writer()

    def extend(self, table: Table, rows: list[tuple[bytes, bytes]]) -> None:
        self.writer()
        self._open().opened.extend(table, rows)

    def commit(self) -> None:
        self._open().commit()

    def install(self) -> None:
        side = self._open()
        self._store._check_switch()
        side.commit()
        # From here on ``discard`` must not remove the environment, because it may be the live one.
        self._side = None
        self._store._switch(side)

    def discard(self) -> None:
        side, self._side = self._side, None
        if side is not None:
            side.abort()
            path = side.environment.path
            side.environment.retire(lambda: self._store._remove_later(path))

    def _open(self) -> WriteSide:
        if self._side is None:
            raise ClosedError("the snapshot has been installed or discarded")
        return self._side


def _allocate(path: Path, offset: int, length: int) -> None:
    """Reserve disk blocks for a range of a file.

    Raises:
        OSError: the disk is full, or the system cannot reserve blocks, as macOS cannot.
    """
    if sys.platform != "darwin" and hasattr(os, "posix_fallocate"):
        file = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            os.posix_fallocate(file, offset, length)
        finally:
            os.close(file)
    else:
        raise OSError(errno.ENOSYS, "this system has no posix_fallocate")
