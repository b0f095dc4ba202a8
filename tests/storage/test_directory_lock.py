"""Copies of a running node's directory are refused, and nothing else is."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from holdfast.errors import DataDirectoryError
from holdfast.storage.data_directory import finish_restore
from holdfast.storage.identity import open_store
from holdfast.storage.lmdb_store import LmdbStore
from holdfast.storage.port import Table


def start(path: Path) -> LmdbStore:
    return open_store(path, "c", "n1", 1 << 26, map_size=1 << 26)


def put(store: LmdbStore, value: bytes) -> None:
    store.writer().put(Table.TOPICS, b"k", value)
    store.commit()


def killed(path: Path) -> None:
    """Write a value and leave the directory as a broker that was killed does."""
    store = start(path)
    put(store, b"kept")
    lock = (path / "LOCK").read_bytes()
    store.close()
    (path / "LOCK").write_bytes(lock)


def value(path: Path) -> bytes | None:
    store = start(path)
    try:
        with store.read() as r:
            return r.get(Table.TOPICS, b"k")
    finally:
        store.close()


def test_a_copy_of_a_running_node_is_refused(tmp_path: Path) -> None:
    store = start(tmp_path / "live")
    put(store, b"kept")
    shutil.copytree(tmp_path / "live", tmp_path / "copy")
    for _ in range(2):
        with pytest.raises(
            DataDirectoryError, match=r"copied while its broker was running.*holdfast backup DIR"
        ):
            start(tmp_path / "copy")
    store.close()
    assert value(tmp_path / "live") == b"kept"


def test_a_copy_made_after_a_stop_opens(tmp_path: Path) -> None:
    store = start(tmp_path / "live")
    put(store, b"kept")
    store.close()
    shutil.copytree(tmp_path / "live", tmp_path / "copy")
    assert value(tmp_path / "copy") == b"kept"


def test_a_node_that_was_killed_starts_again_wherever_its_directory_was_moved(tmp_path: Path) -> None:
    killed(tmp_path / "live")
    (tmp_path / "live").rename(tmp_path / "moved")
    assert value(tmp_path / "moved") == b"kept"


def test_a_copy_made_after_a_kill_opens_once_its_lock_is_deleted(tmp_path: Path) -> None:
    killed(tmp_path / "live")
    shutil.copytree(tmp_path / "live", tmp_path / "copy")
    with pytest.raises(DataDirectoryError, match=f"delete {tmp_path / 'copy' / 'LOCK'}"):
        start(tmp_path / "copy")
    (tmp_path / "copy" / "LOCK").unlink()
    assert value(tmp_path / "copy") == b"kept"


@pytest.mark.parametrize("early", ["LOCK", "CURRENT"])
def test_a_copy_during_which_the_node_was_started_or_stopped_is_refused(tmp_path: Path, early: str) -> None:
    live, copy = tmp_path / "live", tmp_path / "copy"
    store = start(live)
    put(store, b"old")
    if early == "LOCK":  # the copy began before the start
        store.close()
        copy.mkdir()
        shutil.copy(live / "LOCK", copy)
        store = start(live)
        put(store, b"new")
        shutil.copytree(live, copy, dirs_exist_ok=True, ignore=lambda *_: ["LOCK"])
        store.close()
    else:  # and here it ended after the stop
        shutil.copytree(live, copy)
        put(store, b"new")
        store.close()
        shutil.copy(live / "LOCK", copy)
    with pytest.raises(DataDirectoryError, match="copied while its broker was running"):
        start(copy)


def test_a_lock_file_of_an_earlier_release_does_not_block_a_copy(tmp_path: Path) -> None:
    killed(tmp_path / "live")
    shutil.copytree(tmp_path / "live", tmp_path / "copy")
    (tmp_path / "copy" / "LOCK").write_text("4711")
    assert value(tmp_path / "copy") == b"kept"


def test_a_restore_that_did_not_end_is_refused(tmp_path: Path) -> None:
    open_store(tmp_path, "c", "n1", 1 << 26, map_size=1 << 26, restoring=True).close()
    with pytest.raises(DataDirectoryError, match="run the same `holdfast restore` again"):
        start(tmp_path)
    store = open_store(tmp_path, "c", "n1", 1 << 26, map_size=1 << 26, restoring=True)
    put(store, b"restored")
    store.close()
    finish_restore(tmp_path)
    assert value(tmp_path) == b"restored"


@pytest.mark.parametrize("starts", [0, 1])
def test_a_foreign_folder_in_the_data_directory_is_never_removed(tmp_path: Path, starts: int) -> None:
    for _ in range(starts):
        start(tmp_path).close()
    theirs = tmp_path / "env-202401" / "pyvenv.cfg"
    theirs.parent.mkdir()
    theirs.write_text("mine")
    start(tmp_path).close()
    start(tmp_path).close()
    assert theirs.read_text() == "mine"
