"""Runs a program on Linux without what Windows lacks. This is a stand-in, and no test on Windows.

Usage: python as_windows.py PROGRAM
"""

import asyncio
import errno
import fcntl
import importlib
import os
import runpy
import sys
from types import SimpleNamespace
from unittest import mock

import lmdb  # noqa: F401  (it must see the real platform)

import holdfast.cli
from holdfast.certificates import files
from holdfast.common import flushing, ownership, portability

MSVCRT_MODES = {
    "LK_LOCK": fcntl.LOCK_EX,
    "LK_NBLCK": fcntl.LOCK_EX | fcntl.LOCK_NB,
    "LK_UNLCK": fcntl.LOCK_UN,
}


def locking(descriptor, mode, length):
    try:
        fcntl.flock(descriptor, mode)
    except BlockingIOError:
        raise OSError(errno.EACCES, "Permission denied") from None


def open_to_all(stat):
    """Report files as Windows does: readable and writable by everybody."""

    def changed(*arguments, **options):
        found = stat(*arguments, **options)
        names = ("st_mtime", "st_mtime_ns", "st_ctime_ns")
        return os.stat_result(
            (found.st_mode | 0o666, *found[1:]), {name: getattr(found, name) for name in names}
        )

    return changed


class WindowsSys:
    platform = "win32"

    def __getattr__(self, name):
        return getattr(sys, name)


# Only Holdfast is told the platform: the standard library would look for modules of the real Windows.
for module in (holdfast.cli, flushing, ownership, portability, files):
    module.sys = WindowsSys()
sys.modules.update(dict.fromkeys(("fcntl", "resource", "uvloop", "pwd", "grp", "termios")))
sys.modules["msvcrt"] = SimpleNamespace(locking=locking, **MSVCRT_MODES)
for name in ("O_CLOEXEC", "O_DIRECTORY", "chown", "getuid", "pread", "pwrite", "fdatasync", "statvfs"):
    delattr(os, name)
os.stat, os.fstat = open_to_all(os.stat), open_to_all(os.fstat)
asyncio.SelectorEventLoop.add_signal_handler = asyncio.AbstractEventLoop.add_signal_handler

# This module asks for the platform while it is imported.
with mock.patch.object(sys, "platform", "win32"):
    importlib.import_module("holdfast.storage.directory_lock")

runpy.run_path(sys.argv[1], run_name="__main__")
