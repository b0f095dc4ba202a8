"""Holds what differs on Windows, where the client and the command line run but no broker."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from holdfast.errors import FailedPreconditionError


def require_broker_system(what: str) -> None:
    """Refuse work on a broker or its data directory on Windows, before the broker's modules are imported.

    Raises:
        FailedPreconditionError: this is Windows.
    """
    if sys.platform == "win32":
        raise FailedPreconditionError(
            f"{what} needs Linux or macOS; on Windows, run it in WSL or in a container"
        )


def mode_allows(status: os.stat_result, permissions: int) -> bool:
    """Tell whether a file's mode has one of the permission bits.

    Windows keeps permissions in access lists and reports every file as open to all, so there it never has.
    """
    return sys.platform != "win32" and bool(status.st_mode & permissions)


def how_to_hide(key: os.PathLike[str]) -> str:
    """Say how to keep other users from reading a key. In a pod, chmod cannot change a mounted Secret."""
    return f"chmod 600 {key} (on Kubernetes, mount its Secret with defaultMode: 0440 and an fsGroup)"


@contextmanager
def exclusive_lock(descriptor: int, *, wait: bool) -> Iterator[None]:
    """Lock an open file against other processes. The caller closes the file afterwards.

    Args:
        wait: wait for another holder; Windows does so for ten seconds at most.

    Raises:
        BlockingIOError: another process holds the lock.
        OSError: the file cannot be locked; with ENOTSUP, ENOLCK or ENOSYS the system has no locks.
    """
    if sys.platform == "win32":
        import msvcrt  # noqa: PLC0415  (only Windows has it)

        try:
            msvcrt.locking(descriptor, msvcrt.LK_LOCK if wait else msvcrt.LK_NBLCK, 1)
        except OSError as error:
            if error.errno in (errno.EACCES, errno.EDEADLK):
                raise BlockingIOError(errno.EAGAIN, "another process has locked the file") from error
            raise
        try:
            yield
        finally:
            # Unlock explicitly, because Windows may release the lock only some time after the file is closed.
            msvcrt.locking(descriptor, msvcrt.LK_UNLCK, 1)
    else:
        try:
            import fcntl  # noqa: PLC0415  (Windows lacks it)
        except ImportError:
            raise OSError(errno.ENOSYS, "this system has no file locks") from None
        fcntl.flock(descriptor, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
