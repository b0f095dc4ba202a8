"""Tests at the start whether hints can work with this system and this build of LMDB."""

from __future__ import annotations

import ctypes
import os
import sys
from functools import cache
from pathlib import Path

import lmdb

from holdfast.common.read_hints import OTHER_PLATFORM
from holdfast.storage.hints.call_filter import forbidden_call
from holdfast.storage.hints.layout import MISREAD, PAGE_HEADER, LayoutError, Tree
from holdfast.storage.hints.page_cache import PageCache
from holdfast.storage.waits import Waits

#: These rows need a branch, several leaves and overflow pages, whatever the size of a page is.
_SMALL_ROWS, _SMALL_VALUE = 200, bytes(500)
_LARGE_KEY, _LARGE_VALUE = b"100 large", bytes(range(256)) * 256


class NoHintsError(Exception):
    """Tells an operator, in whole sentences, why hints are off and how to turn them on."""

    def __init__(self, cause: str, cure: str) -> None:
        super().__init__(f"Read hints are off, because {cause}. To turn them on, {cure}.")


def open_page_cache(path: Path, waits: Waits) -> PageCache:
    """Open a data file for hints.

    Raises:
        NoHintsError: hints cannot work, so the caller must leave the kernel's read-ahead on.
    """
    is_usual_processor = sys.byteorder == "little" and sys.maxsize > 1 << 32
    if sys.platform != "linux" or not is_usual_processor or not hasattr(os, "posix_fadvise"):
        raise NoHintsError(OTHER_PLATFORM, "run the broker on such a machine")
    _check_filter()
    try:
        _check_layout()
        return PageCache(path, waits)
    except MISREAD as error:
        raise NoHintsError(
            "this build of LMDB has an unknown layout",
            "install the wheel of the package lmdb from PyPI",
        ) from error
    except (OSError, lmdb.Error) as error:
        raise NoHintsError(
            f"their test failed ({error})",
            "run the broker directly on Linux or in an ordinary container, with /proc mounted, "
            "without a limit on its address space, and with its data on a local disk",
        ) from error


def _check_filter() -> None:
    try:
        call = forbidden_call()
    except OSError as error:
        raise NoHintsError(
            f"a filter of system calls is in force, and the child process that tests it failed ({error})",
            "let the broker start Python as a child process, and restart the broker",
        ) from error
    if call:
        raise NoHintsError(
            f"a filter of system calls forbids {call}",
            f"allow {call} and restart the broker; under systemd, add the line SystemCallFilter={call} "
            "after the unit's other such lines",
        )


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
