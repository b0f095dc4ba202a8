"""Tunes glibc's allocator for a broker.

A broker allocates and frees buffers of 100 KB to some MB all day. By default
glibc gives such memory back to the kernel at once and faults it in again,
page by page, for the next batch; encoding a batch then costs several times as
much. Keeping a bounded amount is what the settings below do.

They only speak of the top of the heap. What is freed below it, such as the
messages of a hundred readers that went away, is given back by ``give_back``.
"""

from __future__ import annotations

import ctypes
import logging

logger = logging.getLogger("holdfast.rpc.malloc")

# These constants come from glibc's malloc.h.
_M_TRIM_THRESHOLD = -1
_M_TOP_PAD = -2
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8

#: malloc keeps this many free bytes at the top of the heap.
KEEP_BYTES = 32 << 20
#: All threads share one heap. Otherwise each thread's heap would stay at its peak size, and memory would grow
#: as work moves between threads. Sharing costs little, because the GIL lets few threads allocate at once.
_ARENAS = 1
#: Blocks above this size come straight from the kernel, and go back to it when they are freed.
MMAP_BYTES = 16 << 20
#: If the heap has more free memory than this, the broker returns it to the kernel.
EXCESS_BYTES = 96 << 20


class _Mallinfo2(ctypes.Structure):
    """glibc's ``struct mallinfo2``."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            "arena",
            "ordblks",
            "smblks",
            "hblks",
            "hblkhd",
            "usmblks",
            "fsmblks",
            "uordblks",
            "fordblks",
            "keepcost",
        )
    )


def _read_heap() -> _Mallinfo2 | None:
    """Return glibc's statistics of the heap, or None with another C library."""
    info = getattr(ctypes.CDLL(None), "mallinfo2", None)  # This function exists from glibc 2.33 on.
    if info is None:
        return None
    info.restype = _Mallinfo2
    heap: _Mallinfo2 = info()
    return heap


def used_bytes() -> int:
    """Return the bytes that this process has allocated and not freed, including separately mapped blocks.

    Raises:
        OSError: the C library does not count them.
    """
    if (heap := _read_heap()) is None:
        raise OSError("measuring the heap needs glibc 2.33 or later")
    return int(heap.uordblks + heap.hblkhd)


def give_back() -> bool:
    """Give free memory back to the kernel if it exceeds ``EXCESS_BYTES``, and tell whether any was given.

    The call takes some milliseconds when much is free, and any thread may make it.
    """
    heap = _read_heap()
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if heap is None or trim is None or heap.fordblks <= EXCESS_BYTES:
        return False
    trim.argtypes = (ctypes.c_size_t,)
    return bool(trim(KEEP_BYTES))


def keep_freed_memory() -> bool:
    """Apply the settings; False where the C library has none (not glibc)."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is None:
        return False
    wanted = (
        (_M_MMAP_THRESHOLD, MMAP_BYTES),
        (_M_TRIM_THRESHOLD, KEEP_BYTES),
        (_M_TOP_PAD, 1 << 20),
        (_M_ARENA_MAX, _ARENAS),
    )
    applied = [bool(mallopt(option, value)) for option, value in wanted]
    if not all(applied):
        logger.debug("mallopt refused a setting: %s", applied)
    return all(applied)
