"""Empties the allocator's cache of freed memory, so that a process's size shows what the process uses.

A broker keeps up to 96 MiB of freed memory for reuse. That cache grows for hours, with each new peak and as
the heap fragments, and would look like a leak. Run as a module, this file is the ``holdfast`` command with a
thread that keeps emptying the cache.
"""

from __future__ import annotations

import ctypes
import threading
import time

from holdfast.cli import main

_INTERVAL_S = 1.0


def trim() -> None:
    """Return each free page of the heap to the kernel. Only glibc has a function for that."""
    if malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        malloc_trim(ctypes.c_size_t(0))


def _keep_trimming() -> None:
    while True:
        time.sleep(_INTERVAL_S)
        trim()


if __name__ == "__main__":
    threading.Thread(target=_keep_trimming, name="trim", daemon=True).start()
    main()
