"""Flushes on macOS, acted out on Linux: no test here runs on a real Mac."""

from __future__ import annotations

import errno
import fcntl
import os
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from holdfast.common import flushing
from holdfast.storage.identity import open_store
from holdfast.storage.port import Table

F_FULLFSYNC = 51
ROOT = Path(__file__).parents[2]


@pytest.fixture
def macos(monkeypatch):
    """Take away what macOS lacks, and record the flushes; `error` makes F_FULLFSYNC fail."""
    calls = SimpleNamespace(full=[], plain=[], error=0)

    def full_flush(descriptor, command):
        assert command == F_FULLFSYNC
        if calls.error:
            raise OSError(calls.error, os.strerror(calls.error))
        calls.full.append(Path(os.readlink(f"/proc/self/fd/{descriptor}")).name)

    for name in ("fdatasync", "posix_fadvise", "posix_fallocate"):
        monkeypatch.delattr(os, name)
    monkeypatch.setattr(flushing, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", full_flush)
    monkeypatch.setattr(os, "fsync", calls.plain.append)
    return calls


def test_a_store_opens_and_flushes_fully(macos, tmp_path):
    store = open_store(tmp_path / "data", "c", "n1", 1 << 26, map_size=1 << 26)
    try:
        assert {"data", "LOCK", "CURRENT.new", "env-000001"} <= set(macos.full)
        macos.full.clear()
        store.writer().put(Table.TOPICS, b"k", b"v")
        store.persist()
        assert macos.full == ["ahead.wal"]
    finally:
        store.close()
    assert macos.plain == []


def test_a_file_system_without_the_full_flush_gets_fsync(macos):
    macos.error = errno.ENOTSUP
    flushing.flush_data(7)
    assert macos.plain == [7]


def test_a_failed_full_flush_is_not_hidden_by_fsync(macos):
    macos.error = errno.EIO
    with pytest.raises(OSError, match="Input/output error"):
        flushing.flush_data(7)
    assert macos.plain == []


def test_no_other_module_flushes_by_itself():
    sources = [
        path for top in ("holdfast", "storage", "cluster", "rpc") for path in (ROOT / top).rglob("*.py")
    ]
    flush = re.compile(r"os\.f(data)?sync\(")
    found = {path.name for path in sources if "chaos" not in path.parts and flush.search(path.read_text())}
    assert found == {"flushing.py"}
