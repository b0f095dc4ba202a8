"""The overload drill keeps only the end of each data file in the page cache."""

import os
import sys

import pytest

from holdfast.chaos.drills import page_cache


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux evicts pages on request")
def test_only_the_part_before_the_kept_end_is_evicted(tmp_path, monkeypatch):
    evicted = []
    monkeypatch.setattr(page_cache, "KEPT_BYTES", 4096)
    monkeypatch.setattr(os, "posix_fadvise", lambda _, *arguments: evicted.append(arguments))
    files = [tmp_path / str(size) for size in (100, 4096, 12288)]
    for file in files:
        file.write_bytes(bytes(int(file.name)))
    page_cache.evict_older_pages(files)
    # A length of 0 would mean the whole file.
    assert evicted == [(0, 8192, os.POSIX_FADV_DONTNEED)]
