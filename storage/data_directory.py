"""Locks a broker's data directory, and says which of its environments is in use.

::

    LOCK          held by the process that uses the directory (``directory_lock.py``)
    CURRENT       name of the environment in use; replaced atomically
    ORIGIN        in a cluster with sites: tells the directory from a copy (``origin.py``)
    env-000001/   an LMDB environment

A snapshot is loaded into a fresh environment next to the one in use; switching
is the replacement of CURRENT. Whatever CURRENT does not name is left over from
a crash or a finished switch, and is removed at the next start.

What root creates here belongs to the owner of LOCK, who is the broker's user. The
directory itself may be a volume that belongs to somebody else.
"""

from __future__ import annotations

import errno
import os
import re
from contextlib import suppress
from pathlib import Path

from holdfast.common.flushing import flush_directory, flush_file, make_directory
from holdfast.common.ownership import inherit_owner
from holdfast.errors import DataDirectoryError, StorageError
from holdfast.storage.directory_lock import LOCK_NAME, DirectoryLock
from holdfast.storage.lmdb_store import Housing
from holdfast.storage.write_ahead import AHEAD_NAME, PREPARED_NAME

_CURRENT = "CURRENT"
_CURRENT_NEW = "CURRENT.new"
_ENVIRONMENT = re.compile(r"env-(\d{6,})")
#: The files that a broker writes into an environment.
_ENVIRONMENT_FILES = ("data.mdb", "lock.mdb", PREPARED_NAME, AHEAD_NAME)


class DataDirectory(Housing):
    """Holds the exclusive lock on a data directory.

    Args:
        path: the directory, which is created if it is missing.
        restoring: prepare for restoring a backup. This removes the remains of an earlier restore, and no
            broker can start here before ``finish_restore``.

    Raises:
        DataDirectoryError: the directory cannot be created or read, is in use, or is incomplete.
    """

    def __init__(self, path: Path, *, restoring: bool = False) -> None:
        self.path = path
        self._restoring = restoring
        try:
            make_directory(path)
        except OSError as error:
            full = error.errno in (errno.ENOSPC, errno.EDQUOT)
            cure = "free some disk space" if full else "check that it is a directory this user may write"
            raise DataDirectoryError(
                f"cannot use the data directory {path}: {error.strerror}; {cure}"
            ) from error
        self._lock: DirectoryLock | None = DirectoryLock(path)
        try:
            if restoring:
                self._lock.begin_restore()
                self._clear()
            else:
                self._lock.check(self._named())
                self._lock.running()
        except BaseException:
            self._lock.release()
            raise

    def current(self) -> Path | None:
        """Return the environment in use, or None in a new directory.

        Raises:
            DataDirectoryError: CURRENT is damaged, or names what is not there.
        """
        try:
            name = (self.path / _CURRENT).read_text(errors="replace").strip()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise DataDirectoryError(f"cannot read {self.path / _CURRENT}: {error}") from error
        if not _ENVIRONMENT.fullmatch(name) or not (self.path / name / "data.mdb").is_file():
            raise DataDirectoryError(
                f"{self.path / _CURRENT} names {name!r}, which is not an environment in that directory; "
                "restore the directory from a backup, or empty it and let this broker catch up from the "
                "others"
            )
        return self.path / name

    def _clear(self) -> None:
        (self.path / _CURRENT).unlink(missing_ok=True)
        for path in self.environments():
            _remove_environment(path)

    def _named(self) -> Path | None:
        """Return the path that CURRENT names, without checking that it exists."""
        try:
            name = (self.path / _CURRENT).read_text(errors="replace").strip()
        except OSError:
            return None
        return self.path / name if _ENVIRONMENT.fullmatch(name) else None

    def environments(self) -> list[Path]:
        """List all environments, in use or not, sorted by number."""
        found = [p for p in self.path.iterdir() if _ENVIRONMENT.fullmatch(p.name) and p.is_dir()]
        return sorted(found, key=lambda p: int(p.name[4:]))

    def tidy(self) -> None:
        """Remove the environments that CURRENT does not name, provided that CURRENT is valid."""
        current = self.current()
        if current is None:
            return
        for path in self.environments():
            if path != current:
                self.remove(path)
        (self.path / _CURRENT_NEW).unlink(missing_ok=True)

    # -- Housing -----------------------------------------------------------------

    def fresh(self) -> Path:
        taken = self.environments()
        number = int(taken[-1].name[4:]) + 1 if taken else 1
        path = self.path / f"env-{number:06d}"
        path.mkdir()
        inherit_owner(path, sibling=LOCK_NAME)
        return path

    def switch(self, path: Path) -> None:
        """Point CURRENT to ``path``, atomically and durably.

        The directories are flushed first, because LMDB syncs its files but not their directory entries.

        Raises:
            StorageError: the switch failed, and CURRENT may name the old or the new environment.
        """
        try:
            flush_directory(path)
            flush_directory(self.path)
            staged = self.path / _CURRENT_NEW
            with staged.open("w") as file:
                inherit_owner(staged, sibling=LOCK_NAME)
                file.write(path.name + "\n")
                file.flush()
                flush_file(file.fileno())
            os.replace(staged, self.path / _CURRENT)
            flush_directory(self.path)
        except OSError as error:
            raise StorageError(f"cannot switch to the environment {path}: {error}") from error

    def remove(self, path: Path) -> None:
        # If the removal fails, the next start tries again.
        with suppress(OSError):
            _remove_environment(path)

    def closed(self) -> None:
        """Note a clean stop, unless a restore is in progress, and release the lock."""
        lock, self._lock = self._lock, None
        if lock is not None:
            if not self._restoring:
                lock.stopped(self._named())
            lock.release()


def finish_restore(path: Path) -> None:
    """Mark a restore as complete, so that a broker may start in the directory.

    Raises:
        DataDirectoryError: another process uses it.
    """
    lock = DirectoryLock(path)
    lock.stopped(None)
    lock.release()


def check_tidy(path: Path) -> None:
    """Check that a data directory holds no environment but the one in use.

    Raises:
        DataDirectoryError: the files of another environment could not be removed.
    """
    current = (path / _CURRENT).read_text().strip()
    for folder in path.iterdir():
        is_old = _ENVIRONMENT.fullmatch(folder.name) and folder.name != current
        if is_old and any((folder / name).exists() for name in _ENVIRONMENT_FILES):
            raise DataDirectoryError(f"the old data in {folder} could not be removed; delete that folder")


def disk_bytes(environment: Path) -> int:
    """Return the size of an environment's files."""
    files = (environment / name for name in _ENVIRONMENT_FILES)
    return sum(file.stat().st_size for file in files if file.exists())


def _remove_environment(path: Path) -> None:
    """Remove the files of an environment, and its folder unless somebody else's files are in it."""
    for name in _ENVIRONMENT_FILES:
        (path / name).unlink(missing_ok=True)
    if not any(path.iterdir()):
        path.rmdir()
