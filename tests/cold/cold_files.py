"""Real stores whose files leave the page cache, and counters of what a thread then reads."""

import os
import random
import resource
import sys
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from holdfast.cluster.levels import mark_store
from holdfast.storage import configuration, journal
from holdfast.storage.hints.page_cache import PageCache
from holdfast.storage.identity import open_store
from holdfast.storage.waits import Waits
from holdfast.v1 import log_pb2

NOISE = random.Random(1).randbytes(1 << 20)


def opened(folder):
    return open_store(folder, "c", "n1", 1 << 30)


def set_level(store, level):
    content = log_pb2.Configuration(level=level).SerializeToString()
    configuration.write_applied(store.writer(), configuration.StoredConfiguration(1, content))
    mark_store(store.writer(), level)
    store.commit()


def command(index, size):
    return NOISE[index % 1000 :][:size]


def append(store, sizes):
    """Append and apply entries of these sizes, and return their indexes."""
    first = journal.read_meta(store.writer()).last_index + 1
    for index, size in enumerate(sizes, first):
        journal.append(store.writer(), index, 1, 0, command(index, size))
    journal.set_applied(store.writer(), index)
    store.commit()
    return range(first, index + 1)


def evict(file):
    """Drop a closed store's file from the page cache, or skip the test where that cannot be done."""
    if sys.platform != "linux":
        pytest.skip("hints need Linux")
    with Path(file).open("rb") as data:
        os.fsync(data.fileno())
        os.posix_fadvise(data.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    cache = PageCache(file, Waits())
    is_cached = cache.holds(0, 1)
    cache.close()
    if is_cached:
        pytest.skip("the temporary folder is not on a disk")


@contextmanager
def counted():
    """Count the bytes that this thread reads from the disk, and the pages for which it waits one by one."""
    before, used = resource.getrusage(resource.RUSAGE_THREAD), SimpleNamespace()
    yield used
    after = resource.getrusage(resource.RUSAGE_THREAD)
    used.bytes, used.faults = 512 * (after.ru_inblock - before.ru_inblock), after.ru_majflt - before.ru_majflt
