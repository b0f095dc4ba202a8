"""Tests at the start whether hints can work with this kernel and this build of LMDB."""

from __future__ import annotations

import ctypes
import logging
import os
import sys
from functools import cache
from pathlib import Path

import lmdb

from holdfast.storage.hints.layout import MISREAD, PAGE_HEADER, LayoutError, Tree
from holdfast.storage.hints.page_cache import PageCache
from holdfast.storage.waits import Waits

logger = logging.getLogger(__name__)

#: These rows need a branch, several leaves and overflow pages, whatever the size of a page is.
_SMALL_ROWS, _SMALL_VALUE = 200, bytes(500)
_LARGE_KEY, _LARGE_VALUE = b"100 large", bytes(range(256)) * 256


def open_page_cache(path: Path, waits: Waits) -> PageCache | None:
    """Open a data file for hints. After None, the caller must leave the kernel's read-ahead on."""
    if sys.platform == "linux" and hasattr(os, "posix_fadvise"):
        try:
            _check_layout()
            return PageCache(path, waits)
        except PermissionError:
            pass  # LMDB cannot open the file either, and its error has the advice.
        except (*MISREAD, OSError, lmdb.Error) as error:
            logger.warning(
                "reads of old data may delay other calls, because they cannot be announced: %r", error
            )
    return None


@cache
def _check_layout() -> None:
    """Let LMDB write a small table into memory, and raise unless ``Tree`` finds its large value."""
    # A broker may have no temporary folder, and some builds of Python lack ``os.memfd_create``.
    create = getattr(ctypes.CDLL(None), "memfd_create", None)
    if create is None or (number := create(b"layout", 0)) < 0:
        raise OSError("this system has no memfd_create")
    with open(number, "rb") as file:
        with lmdb.open(f"/proc/self/fd/{number}", subdir=False, lock=False, max_dbs=1) as env:
            record, size = _write_sample(env), env.stat()["psize"]
        data = file.read()
    found = Tree(record).overflow(_LARGE_KEY, lambda page: data[page * size :][:size])
    if found is None or data[found.page * size + PAGE_HEADER :][: found.size] != _LARGE_VALUE:
        raise LayoutError("this build of LMDB has another layout")


def _write_sample(env: lmdb.Environment) -> bytes:
    with env.begin(env.open_db(b"sample"), write=True) as txn:
        for number in range(_SMALL_ROWS):
            txn.put(b"%03d" % number, _SMALL_VALUE)
        txn.put(_LARGE_KEY, _LARGE_VALUE)
    with env.begin() as txn:
        return bytes(txn.get(b"sample", b""))
