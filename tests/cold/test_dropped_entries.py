"""Cold log entries are listed instead of deleted. The list deletes nothing wanted, and leaks nothing."""

import pytest

from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.cluster.raft.disk_reads import DiskReads
from holdfast.storage import journal, references, snapshot
from holdfast.storage.port import Table
from tests.cold.cold_files import append


@pytest.fixture
def store(stores):
    """Return a store with the entries 2 to 41. The first 20 are unwanted, and most of those are listed."""
    store = stores.open(level=9)
    for index in append(store, [100_000] * 40):
        references.add(store.writer(), index, 1)
    journal.trim_to(store.writer(), index, 1, 100)
    store.commit()
    store = stores.cold(store)
    for index in reversed(range(2, 22)):
        references.release(store.writer(), index, 1, 0)
    store.commit()
    assert journal.count_dropped(store.writer()) == len(journal.dropped(store.writer(), 100)) > 15
    return store


def entries(store):
    return [journal.index_of(key) for key in store.writer().scan_keys(Table.JOURNAL)]


def delete_all(store):
    reads = DiskReads(store, None, lambda: None)
    while journal.has_dropped(store.writer()):
        reads.delete_dropped()


def test_listed_entries_are_deleted_after_a_restart_and_the_sweep_does_not_begin_again(stores, store):
    delete_all(store := stores.cold(store))
    assert entries(store) == list(range(22, 42))
    assert journal.trim_to(store.writer(), 0, 0, 100) == 0


def test_a_deletion_checks_the_references_and_the_base_again(store):
    references.write(store.writer(), 5, references.References(1))
    (live,) = append(store, [10])
    journal.delete_dropped(store.writer(), [journal.row_key(live)])
    delete_all(store)
    assert entries(store) == [5, *range(22, 43)]


def test_a_full_copy_has_neither_the_list_nor_its_entries(store):
    importer = snapshot.Importer(store)
    with store.read() as reader:
        for data in snapshot.export(reader):
            importer.feed(data)
    importer.install()
    assert (journal.has_dropped(store.writer()), journal.dropped(store.writer(), 1)) == (False, [])
    assert entries(store) == list(range(22, 42))


def test_a_vacuum_keeps_neither_the_list_nor_its_entries(store):
    for index in range(22, 42):
        references.release(store.writer(), index, 1, 0)
    store.commit()
    vacuum(store)
    assert (journal.has_dropped(store.writer()), journal.dropped(store.writer(), 1), entries(store)) == (
        False,
        [],
        [],
    )
