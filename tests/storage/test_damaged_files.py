"""A store whose files were truncated, deleted, zeroed or flipped refuses to open, or says what it drops."""

import errno
import os
import shutil
import signal

import lmdb
import pytest

from holdfast.errors import StorageError
from holdfast.storage import environment, write_ahead
from holdfast.storage.lmdb_store import LmdbStore
from holdfast.storage.port import Table
from holdfast.storage.write_ahead import AHEAD_FILE

MAP = 64 << 20
HEADER = 24


def opened(path):
    return LmdbStore(path, quota_bytes=MAP, map_size=MAP)


def keys(path):
    store = opened(path)
    with store.read() as reader:
        found = list(reader.scan_keys(Table.MARKS))
    store.close()
    return found


def overwrite(path, at, content):
    with path.open("r+b") as file:
        file.seek(at)
        file.write(content)


@pytest.fixture
def folder(tmp_path):
    """Return a closed store with the row `a` in LMDB, and `b` and `c` only in the write-ahead log."""
    store = opened(tmp_path / "env")
    for key, make_durable in ((b"a", store.commit), (b"b", store.persist), (b"c", store.persist)):
        store.writer().put(Table.MARKS, key, b"value")
        make_durable()
    store.close()
    return tmp_path / "env"


@pytest.mark.parametrize(
    "damage",
    [
        os.unlink,
        lambda path: os.truncate(path, 0),
        lambda path: os.truncate(path, AHEAD_FILE - 1),
        lambda path: overwrite(path, 0, bytes(4096)),
    ],
    ids=["deleted", "emptied", "shortened", "zeroed"],
)
def test_a_lost_log_is_refused_until_the_operator_accepts_the_loss(folder, damage):
    damage(folder / "ahead.wal")
    for _ in range(2):  # The first refusal must not refill the file.
        with pytest.raises(StorageError, match=r"ahead\.wal is missing.*empty its data.*delete .*PREPARED$"):
            opened(folder)
    (folder / "PREPARED").unlink()
    assert keys(folder)[0] == b"a"


def test_a_store_that_never_had_room_for_the_log_opens(tmp_path, monkeypatch):
    def write_half(fd, content, at, write=os.pwrite):
        write(fd, content[: len(content) // 2], at)
        raise OSError(errno.ENOSPC, "no space")

    with monkeypatch.context() as patch:
        patch.setattr(write_ahead.os, "pwrite", write_half)
        store = opened(tmp_path)
        store.writer().put(Table.MARKS, b"a", b"value")
        store.persist()
        store.close()
        assert keys(tmp_path) == [b"a"]
    assert keys(tmp_path) == [b"a"]
    assert (tmp_path / "PREPARED").exists()


@pytest.mark.parametrize("byte", [0, 4, 11, 19, 23, HEADER + 9])
def test_a_flipped_bit_in_the_last_record_is_logged_once(folder, caplog, byte):
    content = (folder / "ahead.wal").read_bytes()
    at = content.rindex(b"HFWA") - 4 + byte
    overwrite(folder / "ahead.wal", at, bytes([content[at] ^ 1]))
    assert keys(folder) == keys(folder) == [b"a", b"b"]
    assert caplog.text.count("dropped the last record") == 1


def test_the_remains_of_earlier_epochs_are_not_logged(folder, caplog):
    for size in (1, 5, 6, 40):
        store = opened(folder)
        store.writer().put(Table.MARKS, b"c", bytes(size))
        store.persist()
        store.close()
    assert keys(folder) == keys(folder) == [b"a", b"b", b"c"]
    assert not caplog.text


def test_a_lost_commit_is_refused_although_no_record_follows_it(folder, tmp_path):
    store = opened(folder)
    shutil.copy(folder / "data.mdb", tmp_path / "earlier")
    store.writer().put(Table.MARKS, b"d", b"value")
    store.commit()
    store.close()
    shutil.copy(tmp_path / "earlier", folder / "data.mdb")
    with pytest.raises(StorageError, match="lost a commit"):
        opened(folder)


def test_a_table_with_a_damaged_name_is_not_replaced_by_an_empty_one(folder):
    file = folder / "data.mdb"
    file.write_bytes(file.read_bytes().replace(b"marks", b"marcs"))
    with pytest.raises(StorageError, match=r"list of tables .* is damaged; stop this broker"):
        opened(folder)


@pytest.mark.parametrize("missing", [1, 40])
def test_a_truncated_main_file_is_refused(folder, missing):
    store = opened(folder)
    store.writer().put(Table.MARKS, b"large", bytes(200_000))
    store.commit()
    size = (folder / "data.mdb").stat().st_size - missing * store.page_size
    store.close()
    os.truncate(folder / "data.mdb", size)
    with pytest.raises(StorageError, match=r"data\.mdb is truncated; stop this broker"):
        opened(folder)


@pytest.mark.parametrize("interruption", [None, signal.SIGTERM, signal.SIGKILL])
def test_a_sound_main_file_that_lacks_only_free_pages_opens(folder, monkeypatch, interruption):
    if interruption:
        monkeypatch.setattr(environment, "_READ_ALL", f"import os; os.kill(os.getpid(), {interruption:d})")
    store = opened(folder)
    for _ in range(5):
        store.writer().put(Table.MARKS, b"a", b"value")
        store.commit()
    store.writer().put(Table.MARKS, b"large", bytes(200_000))
    store.writer().delete(Table.MARKS, b"large")
    store.commit()
    store.close()
    with lmdb.open(str(folder), readonly=True) as env:
        assert (folder / "data.mdb").stat().st_size < env.info()["last_pgno"] * env.stat()["psize"]
    assert keys(folder) == [b"a", b"b", b"c"]
