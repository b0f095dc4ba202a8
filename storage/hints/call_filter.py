"""Finds out whether a filter of system calls (seccomp) forbids a call that hints need.

A filter may kill the process that makes such a call, and nobody can read a filter without privileges. So a
child process, which inherits the filter, tries the calls first.
"""

from __future__ import annotations

import signal
import subprocess
import sys
from functools import cache
from pathlib import Path

_STATUS = Path("/proc/thread-self/status")
_PATIENCE_SECONDS = 30
_REFUSED = 3
_ALLOWED = "allowed"

#: This script prints the name of each call before it makes that call, and ``_ALLOWED`` after the last.
_PROBE = f"""
import ctypes, sys
libc, long = ctypes.CDLL(None), ctypes.c_long
libc.prctl(4, long(0))  # PR_SET_DUMPABLE prevents a core dump, even if a program collects such dumps.

def attempt(name, call, *arguments):
    print(name, flush=True)
    if call(*arguments) < 0:
        sys.exit({_REFUSED})

attempt("memfd_create", libc.memfd_create, b"probe", 0)
attempt("mincore", libc.mincore, None, long(0), None)
print("{_ALLOWED}")
"""


@cache
def forbidden_call() -> str:
    """Return the first call that a filter forbids, or an empty string. A filter is never lifted.

    Raises:
        OSError: the child process has given no answer.
    """
    if not _may_be_filtered():
        return ""
    # Without the packages of ``site``, the child needs about as long as a bare interpreter's start.
    command = [sys.executable, "-I", "-S", "-c", _PROBE]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_PATIENCE_SECONDS, check=False
        )
    except subprocess.TimeoutExpired:
        raise OSError(f"it gave no answer in {_PATIENCE_SECONDS} s") from None
    # The status 0 proves nothing, because a process that ignores SIGCHLD gets it for a killed child too.
    if (words := done.stdout.split()) and done.returncode in (0, _REFUSED, -signal.SIGSYS):
        last = words[-1].decode()
        return "" if last == _ALLOWED else last
    raise OSError(f"it ended with status {done.returncode}")


def _may_be_filtered() -> bool:
    try:
        return b"Seccomp:\t0" not in _STATUS.read_bytes().splitlines()
    except OSError:
        return True
