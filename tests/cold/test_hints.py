"""The store reads little of a cold file, in few waits, and a wrong hint costs only speed."""

import random
import sys
from contextlib import closing
from itertools import islice
from unittest.mock import Mock

import pytest

from holdfast.storage import journal
from holdfast.storage.hints import layout, page_cache, support
from holdfast.storage.hints.page_cache import PageCache
from holdfast.storage.hints.ranges import LOAD_BYTES
from holdfast.storage.loading import load_all
from holdfast.storage.port import FOR_DELETION, WHOLE, Table
from holdfast.storage.waits import Waits
from tests.cold.cold_files import NOISE, append, command, counted, evict

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="hints need Linux")
JOURNAL, LARGE = Table.JOURNAL, 260_000


def filled(stores, sizes, level=10):
    store = stores.open(level=level)
    indexes = append(store, sizes)
    return stores.cold(store), indexes


@pytest.mark.parametrize(("level", "most"), [(9, 300_000), (10, 100_000)])
def test_a_scattered_small_record_costs_one_piece_or_one_row(stores, level, most):
    store, indexes = filled(stores, [LARGE] * 40, level)
    with store.read() as reader, counted() as used:
        for index in indexes[::2]:
            assert (
                journal.read_slice(reader, index, journal.ROW_HEADER + 150_000, 200)
                == command(index, LARGE)[150_000:150_200]
            )
    assert 0 < used.bytes / 20 < most
    assert used.faults < 20


@pytest.mark.parametrize("sizes", [[LARGE] * 20, [300] * 15_000], ids=["large", "small"])
def test_a_scan_of_the_log_reads_ahead(stores, sizes):
    store, indexes = filled(stores, sizes)
    with store.read() as reader, counted() as used:
        assert [journal.index_of(key) for key, _ in reader.scan(JOURNAL)] == list(indexes)
    assert sum(sizes) / 2 < used.bytes < 1.5 * sum(sizes)
    assert used.faults + store.waits.reads < 60


def test_a_scan_of_small_rows_reads_ahead(stores):
    store = stores.open()
    for number in range(40_000):
        store.writer().append(Table.INDEX, number.to_bytes(16), bytes(90))
    store.commit()
    store = stores.cold(store)
    with store.read() as reader, counted() as used:
        assert sum(1 for _ in reader.scan(Table.INDEX)) == 40_000
    assert used.bytes > 4_000_000
    assert used.faults + store.waits.reads < 60


@pytest.mark.parametrize("level", [9, 10])
def test_a_question_reads_no_value_and_a_load_is_bounded(stores, level):
    store, indexes = filled(stores, [LARGE] * 20, level)
    keys = [journal.row_key(index) for index in indexes]
    with store.read() as reader:
        with counted() as used:
            assert not any(reader.is_cached(JOURNAL, key) for key in keys)
            assert reader.get_slices(JOURNAL, keys, [0] * 20, [10] * 20) == []
        assert used.bytes < LARGE
        loaded = reader.load(JOURNAL, [(key, 0, WHOLE) for key in keys])
        assert 0 < loaded <= LOAD_BYTES // LARGE + 1
        assert [reader.is_cached(JOURNAL, key) for key in keys] == [at < loaded for at in range(20)]


def test_a_read_of_many_slices_ends_soon_after_its_first_cold_one(stores):
    store, indexes = filled(stores, [300] * 15_000)
    keys = [journal.row_key(index) for index in indexes[::30]]
    with store.read() as reader:
        store.writer().get(JOURNAL, keys[0])
        for _ in range(25_000):
            assert reader.is_cached(JOURNAL, keys[0], 0, 10)
        assert 1 < len(reader.get_slices(JOURNAL, keys, [0] * 500, [10] * 500)) <= 16


@pytest.mark.parametrize("level", [9, 10])
def test_a_deletion_reads_only_first_pages_and_needs_no_more_than_was_loaded(stores, level):
    store, indexes = filled(stores, [LARGE] * 40, level)
    keys, before = [journal.row_key(index) for index in indexes], store.usage().used
    with counted() as used:
        load_all(store.writer(), JOURNAL, [(key, 0, FOR_DELETION) for key in keys])
        assert all(store.writer().delete(JOURNAL, key) for key in keys)
    assert used.bytes < 40 * LARGE / 8
    assert used.faults < 20
    store.show()
    assert store.usage().used < before - 40 * LARGE


def test_a_load_may_take_its_places_from_a_cold_scan(stores):
    store, _ = filled(stores, [3_000] * 2_000)
    with store.read() as reader:
        assert not reader.is_cached(JOURNAL, journal.row_key(1_500))
        indexes = (journal.index_of(key) + 1_000 for key in reader.scan_keys(JOURNAL))
        loaded = reader.load(JOURNAL, ((journal.row_key(index), 0, WHOLE) for index in indexes))
        assert 80 < loaded < 200
        assert all(reader.is_cached(JOURNAL, journal.row_key(1_002 + at)) for at in range(loaded))


@pytest.mark.parametrize("start", [0, 200_000])
def test_a_warm_whole_row_does_not_lead_into_a_cold_one(stores, start):
    store, indexes = filled(stores, [1_000_000] * 3, level=9)
    keys = [journal.row_key(index) for index in indexes[:2]]
    with store.read() as reader:
        journal.expect(reader, indexes[0])
        for _ in range(25_000):
            assert reader.is_cached(JOURNAL, keys[0], 0, 10)
        assert len(reader.get_slices(JOURNAL, keys, [start] * 2, [50] * 2)) == 1


def places_of(indexes):
    return [(journal.row_key(index), journal.ROW_HEADER, 200) for index in indexes]


def slices_at(reader, places):
    return reader.get_slices(JOURNAL, *zip(*places, strict=True))


@pytest.mark.parametrize("apart", [4, 100])
def test_close_small_batches_are_loaded_and_read_with_few_questions(stores, monkeypatch, apart):
    store, indexes = filled(stores, [300] * 15_000)
    places, asked, holds = places_of(indexes[::apart]), [], PageCache.holds
    monkeypatch.setattr(PageCache, "holds", lambda *arguments: asked.append(1) or holds(*arguments))
    with store.read() as reader:
        with counted() as used:
            loaded = reader.load(JOURNAL, places)
        assert LOAD_BYTES < used.bytes < 6 * LOAD_BYTES
        with counted() as used:
            assert not reader.is_cached(JOURNAL, places[-1][0])
            asked.clear()
            slices = slices_at(reader, places)
    assert used.faults == 0
    assert 32 < loaded <= len(slices) < len(places)
    assert slices == [command(index, 300)[:200] for index in indexes[::apart]][: len(slices)]
    assert len(asked) < 20 + loaded / 16


@pytest.mark.parametrize(
    ("sizes", "most"),
    [([300] * 600, 10_000), ([1_900] * 8 + [70_000] * 3, 100_000), ([LARGE] + [1_900] * 30, 100_000)],
    ids=["far apart", "between large entries", "at the start of a large entry"],
)
def test_a_load_of_many_scattered_records_reads_little_for_each(stores, sizes, most):
    store, indexes = filled(stores, sizes * 40)
    places = places_of(indexes[:: len(sizes)])
    with store.read() as reader:
        with counted() as used:
            load_all(reader, JOURNAL, places)
        assert 0 < used.bytes / 40 < most
        with counted() as used:
            assert all(reader.get_slice(JOURNAL, *place) for place in places)
    assert used.faults == 0


def test_loaded_records_within_large_entries_are_read_without_the_first_pages_of_those(stores):
    store, indexes = filled(stores, [LARGE] * 40)
    places = [(journal.row_key(index), 150_000, 200) for index in indexes]
    with store.read() as reader:
        assert not reader.is_cached(JOURNAL, *places[-1])
        load_all(reader, JOURNAL, places)
        with counted() as used:
            assert len(slices_at(reader, places)) == 40
    assert used.faults == 0


def test_a_cold_large_entry_among_cached_small_ones_costs_one_page_however_many_readers_come(stores):
    # The first entry takes the start of the file, which the kernel reads ahead when LMDB opens it.
    store, indexes = filled(stores, [1_000_000, *[300] * 20] * 2, level=9)
    places = places_of(indexes[1:])
    with store.read() as reader:
        for place in places[:20] + places[21:]:
            reader.get_slice(JOURNAL, *place)
        with counted() as used:
            assert [len(slices_at(reader, places)) for _ in range(3)] == [20] * 3
        assert used.faults <= 1
        assert reader.load(JOURNAL, places[20:])
        assert len(slices_at(reader, places)) == 41


def test_a_question_about_the_index_promises_only_cached_rows(stores):
    store = stores.open()
    for number in random.Random(1).sample(range(8_000), 8_000):
        store.writer().put(Table.INDEX, number.to_bytes(16), bytes(88))
    store.commit()
    store = stores.cold(store)
    with store.read() as reader:
        assert len(list(islice(reader.scan_keys(Table.INDEX), 1_000))) == 1_000
        with counted() as used:
            cached = reader.cached_rows(Table.INDEX, bytes(16), 8_000)
            assert len(list(islice(reader.scan_keys(Table.INDEX), cached))) == cached
    assert 500 < cached < 8_000
    assert used.bytes == 0


def test_a_load_fills_the_page_cache_where_reads_and_hints_bypass_it(tmp_path, monkeypatch):
    (file := tmp_path / "file").write_bytes(NOISE)
    evict(file)
    with closing(PageCache(file, Waits())) as cache:
        monkeypatch.setattr(page_cache.os, "pread", lambda _, length, start: bytes(length))
        monkeypatch.setattr(page_cache.os, "posix_fadvise", lambda *_: None)
        cache.fill([(5_000, 305_000)])
        assert cache.holds(5_000, 300_000)


@pytest.mark.parametrize("seed", range(3))
def test_misread_pages_change_no_result_and_no_hint_leaves_the_file(stores, monkeypatch, seed):
    rng = random.Random(seed)
    sizes = rng.choices((100, 3_000, 140_000), (20, 5, 1), k=400)
    store, indexes = filled(stores, sizes)
    read, hints = PageCache.read, []

    def misread(self, start, length):
        page = bytearray(read(self, start, length))
        for _ in range(rng.choice((1, 10, 300))):
            page[rng.randrange(len(page))] = rng.randrange(256)
        return bytes(page[: rng.choice((length, length, length, rng.randrange(length)))])

    monkeypatch.setattr(PageCache, "read", misread)
    monkeypatch.setattr(PageCache, "holds", lambda *_: rng.random() < 0.7)
    monkeypatch.setattr(PageCache, "fill", lambda _, ranges: hints.extend(ranges))
    for index, size in zip(indexes, sizes, strict=True):
        with store.read() as reader:
            assert journal.expect(reader, index).command == command(index, size)
            if index % 20 == 0:
                places = [(journal.row_key(at), 0, 10) for at in range(index, indexes.stop)]
                assert 0 < reader.load(JOURNAL, places) <= len(places)
                slices = slices_at(reader, places)
                assert slices == [reader.get_slice(JOURNAL, *place) for place in places[: len(slices)]]
                assert sum(1 for _ in reader.scan(JOURNAL, journal.row_key(index))) == indexes.stop - index
    assert hints
    assert all(0 <= start < end <= (store.path / "data.mdb").stat().st_size for start, end in hints)


@pytest.mark.parametrize(
    ("cause", "reason"),
    [
        ("layout", "unknown layout"),
        ("kernel", "does not tell which pages are cached"),
        ("permission", "not permitted"),
        ("system", "need 64-bit little-endian Linux"),
    ],
)
def test_the_read_ahead_stays_on_where_hints_cannot_work(stores, monkeypatch, caplog, cause, reason):
    assert not stores.open("usual")._side.environment.env.flags()["readahead"]
    if cause == "layout":
        support._check_layout.cache_clear()
        monkeypatch.setattr(support, "PAGE_HEADER", layout.PAGE_HEADER + 8)
    elif cause == "kernel":
        monkeypatch.setattr(PageCache, "holds", lambda *_: True)
    elif cause == "permission":
        monkeypatch.setattr(PageCache, "holds", Mock(side_effect=PermissionError("not permitted")))
    else:
        monkeypatch.setattr(support, "sys", Mock(platform="darwin", byteorder="little", maxsize=sys.maxsize))
    store = stores.open(level=10)
    (index,) = append(store, [LARGE])
    assert store._side.environment.env.flags()["readahead"]
    assert journal.expect(store.writer(), index).command == command(index, LARGE)
    assert f"reads of old data may delay other calls. {store.hints_off}" in caplog.text
    assert reason in store.hints_off
    assert "To turn them on" in store.hints_off


def test_a_store_that_loses_its_hints_with_a_snapshot_says_so(stores, monkeypatch, caplog):
    store = stores.open()
    monkeypatch.setattr(PageCache, "holds", Mock(side_effect=OSError("mmap failed")))
    store.stage().install()
    assert "mmap failed" in store.hints_off
    assert store.hints_off in caplog.text
