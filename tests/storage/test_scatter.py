"""One commit writes a bounded number of pages, whichever table has the scattered rows."""

from __future__ import annotations

import random
import shutil

import pytest

from holdfast.storage.hints import layout
from holdfast.storage.lmdb_store import LmdbStore
from holdfast.storage.port import Table
from holdfast.storage.scatter import COMMIT_PAGES, DataFile

_MAP = 256 << 20
#: These rows fill about 1,500 pages.
KEYS = [(number << 32).to_bytes(8) for number in range(15_000)]
VALUE = bytes(380)
#: A commit also writes the new halves of split pages, LMDB's own tables, and the pages of the last turn.
MOST_PAGES = COMMIT_PAGES + 60


def opened(path):
    return LmdbStore(path, quota_bytes=_MAP, map_size=_MAP)


def fill(store, table, keys=KEYS):
    for key in keys:
        store.writer().append(table, key, VALUE)
    store.commit()


@pytest.fixture
def store(tmp_path):
    made = opened(tmp_path / "env")
    yield made
    made.close()


def pages_of(store):
    data = (store.path / "data.mdb").read_bytes()
    return {(at, data[at : at + store.page_size]) for at in range(0, len(data), store.page_size)}


def commits_of(store, change, keys):
    """Persist the changes five at a time, and return how many pages of the file each commit has changed."""
    written, before, commits = [], pages_of(store), store._side.commits
    for at in range(0, len(keys), 5):
        for key in keys[at : at + 5]:
            change(store.writer(), key)
        store.persist()
        if store._side.commits > commits:
            after, commits = pages_of(store), store._side.commits
            written.append(len(after - before))
            before = after
    return written


def drawn(count, seed=1):
    return random.Random(seed).sample(KEYS, count)


@pytest.mark.parametrize("table", [Table.MARKS, Table.PRODUCERS, Table.DELAYED_NAMES, Table.JOURNAL])
@pytest.mark.parametrize("deletes", [False, True])
def test_scattered_rows_are_committed_in_bounded_parts(store, table, deletes):
    fill(store, table)

    def change(w, key):
        return w.delete(table, key) if deletes else w.put(table, key, VALUE[::-1] + b"!")

    written = commits_of(store, change, drawn(900))
    assert len(written) == store.waits.scattered_commits == 3
    assert all(COMMIT_PAGES <= pages <= MOST_PAGES for pages in written), written


def test_the_pages_of_all_tables_count_together(store):
    tables = [Table.RETRIES, Table.FLOWS, Table.ACKS, Table.INDEX]
    for table in tables:
        fill(store, table, KEYS[:2_000])
    chance = random.Random(seed := 2)
    keys = chance.sample(KEYS[:2_000], 700)
    written = commits_of(store, lambda w, key: w.delete(chance.choice(tables), key), keys)
    assert written, seed
    assert max(written) <= MOST_PAGES


@pytest.mark.parametrize(
    "keys",
    [
        pytest.param(KEYS[::100] * 10, id="the same rows again"),
        pytest.param(random.Random(3).sample(KEYS[:1_500], 1_500), id="neighbours in any order"),
        pytest.param(
            [key + n.to_bytes(2) for n in range(60) for key in KEYS[::600]], id="ends of partitions"
        ),
    ],
)
def test_many_changes_in_few_pages_cause_no_commit(store, keys):
    fill(store, Table.INDEX)
    assert commits_of(store, lambda w, key: w.put(Table.INDEX, key, b"small"), keys) == []


def test_a_transaction_of_few_rows_reads_no_page(store, monkeypatch):
    fill(store, Table.INDEX)
    read = []
    monkeypatch.setattr(DataFile, "page", lambda _, number: read.append(number))
    assert commits_of(store, lambda w, key: w.delete(Table.INDEX, key), drawn(100)) == []
    assert not read


def test_rows_count_before_they_are_durable_and_after_an_abort(store):
    fill(store, Table.MARKS)
    keys = KEYS[::40]
    assert commits_of(store, lambda w, key: w.delete(Table.MARKS, key), keys[:200]) == []
    for _ in range(2):
        store.writer().delete(Table.MARKS, keys[200])
        assert not store.is_scattered
        for key in keys[200:300]:
            store.writer().delete(Table.MARKS, key)
        store.show()
        assert store.is_scattered
        store.abort()


def test_the_bound_holds_if_the_pages_make_no_sense(store, monkeypatch):
    fill(store, Table.MARKS)
    monkeypatch.setattr(layout, "_BRANCH", 77)
    written = commits_of(store, lambda w, key: w.delete(Table.MARKS, key), drawn(900))
    assert len(written) == 3
    assert max(written) <= MOST_PAGES


def test_a_crash_keeps_the_rows_on_both_sides_of_an_early_commit(store, tmp_path):
    fill(store, Table.MARKS)
    gone = drawn(400)
    assert len(commits_of(store, lambda w, key: w.delete(Table.MARKS, key), gone)) == 1
    after = opened(shutil.copytree(store.path, tmp_path / "copy"))
    with after.read() as reader:
        assert set(reader.scan_keys(Table.MARKS)) == set(KEYS) - set(gone)
    after.close()
