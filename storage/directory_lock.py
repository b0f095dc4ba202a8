"""Manages the file LOCK, which says who uses a data directory and whether the directory is complete.

A copy made while the broker runs mixes pages from different moments. LMDB opens most such copies, but
records are missing. To detect a copy, LOCK records its own inode number, which copying changes. It also
records the inode's generation if there is one, because fresh disks tend to assign the same inode numbers.

The first 32 bytes hold the process id, and the state follows. Releases before 0.2.0 erase the state, which
is then unknown. The states are:

* ``running INODE GENERATION``: a broker uses the directory, or was killed.
* ``stopped TRANSACTION``: the broker stopped cleanly after this LMDB transaction.
* ``restoring``: a backup is being restored into the directory.
"""

from __future__ import annotations

import os
import struct
import sys
from contextlib import suppress
from pathlib import Path

import lmdb

from holdfast.common.flushing import flush_file
from holdfast.common.ownership import inherit_owner
from holdfast.errors import DataDirectoryError

# TestBus imports this module on Windows too, where it opens no data directory.
if sys.platform != "win32":
    import fcntl

LOCK_NAME = "LOCK"
_HOLDER_BYTES = 32
_STATE_BYTES = 64
#: FS_IOC_GETVERSION of linux/fs.h, where a long has 8 bytes.
_GET_GENERATION = 0x80087601


class DirectoryLock:
    """Locks a data directory from construction until ``release``.

    Raises:
        DataDirectoryError: another process holds it, or the file cannot be used.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._path = folder / LOCK_NAME
        try:
            self._file = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o640)
        except OSError as error:
            raise DataDirectoryError(
                f"cannot use the data directory {folder}: {error.strerror}; "
                "check that it is a directory this user may write"
            ) from error
        try:
            # flock belongs to the open file, not the process, so it also refuses a second broker in this
            # process.
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = os.pread(self._file, _HOLDER_BYTES, 0).decode(errors="replace").strip()
            os.close(self._file)
            by = f" (process {holder})" if holder else ""
            raise DataDirectoryError(
                f"the data directory {folder} is in use by another broker{by}; "
                "stop it, or give this one a directory of its own",
                metadata={"holder": holder or "unknown"},
            ) from error
        if not os.fstat(self._file).st_size:  # The file is new.
            inherit_owner(self._path)

    def check(self, environment: Path | None) -> None:
        """Refuse a directory that is partly restored, or was copied while its broker ran.

        Args:
            environment: the path of the LMDB environment in use, if there is one.

        Raises:
            DataDirectoryError: the directory is incomplete. The message names the remedy.
        """
        state = self._state()
        if state == ["restoring"]:
            raise DataDirectoryError(
                f"a restore into {self._folder} did not end; run the same `holdfast restore` again"
            )
        copied = state[:1] == ["running"] and state[1:] != inode_of(self._file)
        if state[:1] == ["stopped"] and environment is not None:
            # A broker rewrites the state before it writes any data. So a different transaction number means
            # that the broker started or stopped while the directory was being copied.
            last = _last_transaction(environment)
            copied = last is not None and str(last) != state[1]
        if copied:
            raise DataDirectoryError(
                f"{self._folder} was copied while its broker was running, and such a copy lacks records. Use "
                "`holdfast backup DIR` to copy a running broker, or stop it first. If it was not running (it "
                f"had been killed before, for instance), delete {self._path} and start again"
            )

    def running(self) -> None:
        """Record durably that a broker uses the directory.

        Raises:
            DataDirectoryError: the lock file cannot be written.
        """
        try:
            self._write(" ".join(["running", *inode_of(self._file)]))
            flush_file(self._file)
        except OSError as error:
            raise DataDirectoryError(f"cannot write {self._path}: {error.strerror}") from error

    def begin_restore(self) -> None:
        """Record durably that a restore is in progress.

        Raises:
            DataDirectoryError: the lock file cannot be written.
        """
        try:
            self._write("restoring")
            flush_file(self._file)
        except OSError as error:
            raise DataDirectoryError(f"cannot write {self._path}: {error.strerror}") from error

    def stopped(self, environment: Path | None) -> None:
        """Record that the directory is no longer in use."""
        last = None if environment is None else _last_transaction(environment)
        # A failed write can be ignored. The file then still says "running", which does not prevent a restart
        # in the same directory.
        with suppress(OSError):
            self._write("" if last is None else f"stopped {last}")
            flush_file(self._file)

    def release(self) -> None:
        """Release the lock."""
        os.close(self._file)

    def _state(self) -> list[str]:
        return _parse(os.pread(self._file, _HOLDER_BYTES + _STATE_BYTES, 0))

    def _write(self, state: str) -> None:
        # Overwrite in place with a fixed length, so that this works on a full disk.
        line = str(os.getpid()).ljust(_HOLDER_BYTES) + state.ljust(_STATE_BYTES - 1) + "\n"
        os.pwrite(self._file, line.encode(), 0)


def inode_of(descriptor: int) -> list[str]:
    """Return the number and the generation of an open file's inode, which copying changes."""
    generation = bytearray(8)
    if sys.platform == "linux":
        with suppress(OSError):  # Some file systems have no inode generations.
            fcntl.ioctl(descriptor, _GET_GENERATION, generation)
    return [str(os.fstat(descriptor).st_ino), str(struct.unpack("=Q", generation)[0])]


def holds_restore(folder: Path) -> bool:
    """Tell whether a restore into a directory has begun and not ended."""
    try:
        return _parse((folder / LOCK_NAME).read_bytes()) == ["restoring"]
    except OSError:
        return False


def _parse(content: bytes) -> list[str]:
    """Return the words of the stored state, or an empty list if the state is not recognised."""
    words = content[_HOLDER_BYTES:].decode("ascii", errors="replace").split()
    lengths = {"running": 3, "stopped": 2, "restoring": 1}
    known = bool(words) and len(words) == lengths.get(words[0])
    return words if known and all(word.isdigit() for word in words[1:]) else []


def _last_transaction(environment: Path) -> int | None:
    """Return the id of an environment's last transaction, or None if it cannot be opened."""
    try:
        env = lmdb.open(str(environment), readonly=True, lock=False, create=False)
    except lmdb.Error:
        return None
    try:
        last: int = env.info()["last_txnid"]
        return last
    finally:
        env.close()
