"""Makes files and directory entries durable, on Linux and on macOS.

On macOS ``fsync`` hands the data to the drive, which may keep it in a cache that a power cut empties. Only
``F_FULLFSYNC`` makes the drive write it (see fsync(2)). LMDB uses that call for its commits, too.
"""

from __future__ import annotations

import errno
import os
import sys
from pathlib import Path

#: With these errors a file system says that it has no ``F_FULLFSYNC``. Any other error is a failed flush.
_UNSUPPORTED = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)


def flush_file(descriptor: int) -> None:
    """Write a file's data and metadata to the disk.

    Raises:
        OSError: the disk failed.
    """
    if sys.platform == "darwin":
        import fcntl  # noqa: PLC0415  (Windows lacks it, and clients run there)

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)


def flush_data(descriptor: int) -> None:
    """Write a file's data to the disk, and skip its timestamps if the system allows that.

    Raises:
        OSError: the disk failed.
    """
    if sys.platform != "darwin" and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        flush_file(descriptor)


def flush_directory(path: Path) -> None:
    """Write a directory's entries to the disk.

    Raises:
        OSError: the directory cannot be opened, or the disk failed.
    """
    if sys.platform == "win32":
        return  # Windows cannot open a directory as a file.
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        flush_file(descriptor)
    finally:
        os.close(descriptor)


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents, and make each new entry durable.

    Raises:
        OSError: a directory cannot be created, or the disk failed.
    """
    if path.is_dir():
        return
    make_directory(path.parent)
    path.mkdir(exist_ok=True)
    flush_directory(path.parent)
