"""Reading a long run of small batches by column gives what reading it by row gives."""

from __future__ import annotations

import random
from contextlib import closing
from functools import partial
from unittest.mock import Mock

import google_crc32c
import pytest

from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.delivery.log import slices
from holdfast.cluster.delivery.log.merging import MergedLog, Span, interleaving
from holdfast.cluster.delivery.log.reading import PartitionRef, read_step
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.common.redrives import MARK
from holdfast.common.time_window import TimeWindow
from holdfast.records import Compression, decode_batch, encode_batch
from holdfast.storage import journal, partitions
from holdfast.storage.lmdb_store import LmdbStore
from holdfast.storage.port import Table
from holdfast.v1 import records_pb2
from tests.support import archive_kit
from tests.support.replica_kit import Replica, trim
from tests.support.rewrite_kit import framed, removal
from tests.support.work import LineCount

from .joining_kit import REF, UNLIMITED, append_of, fields, random_batch, read

DAMAGES = [None, "index row", "no index row", "batch", "no entry", "short entry"]


@pytest.fixture
def store(tmp_path):
    """LMDB, because only it has its own code for reads by column."""
    with closing(LmdbStore(tmp_path / "store", quota_bytes=64 << 20, map_size=256 << 20)) as opened:
        yield opened


class Paths:
    """Runs a read on both paths, and counts the reads in which the path by column gave a slice."""

    def __init__(self, monkeypatch):
        self.by_column = 0
        self._monkeypatch, self._join = monkeypatch, slices.join_by_column

    def agreed(self, reading):
        with self._monkeypatch.context() as patch:
            patch.setattr(slices, "join_by_column", lambda *_: None)
            by_row, joins = reading(), []
            patch.setattr(slices, "join_by_column", lambda *a: joins.append(self._join(*a)) or joins[-1])
            assert reading() == by_row
        self.by_column += any(joins)
        return by_row


@pytest.fixture
def paths(monkeypatch):
    """Lowers the length of a long run, so that short logs reach the path by column at many places."""
    monkeypatch.setattr(slices, "LONG_RUN", 4)
    monkeypatch.setattr(slices, "MAX_JOINED_RECORDS", 40)
    return Paths(monkeypatch)


class RandomLog(Replica):
    """Has long runs of small batches in two partitions, and every kind of row between the runs."""

    def __init__(self, store, rng):
        super().__init__(store=store, level=FIRST)
        self.rng, self.variety = rng, rng.choice([0, 0.005, 0.02, 0.05])
        #: The key, value, event time and headers of each record that partition 0 should still have.
        self.kept, self.end = {}, 0
        self.topic("t", 2)
        self.publish(rng.choice([0, 20]))  # These rows have the layout of the first feature level.
        self.follow(LATEST)
        self.publish(220)
        self.do(framed(self.removal(range(self.end))))
        moves = RewriteDraft()
        moves.move(self.w, rng.choice([row for row in self.rows() if row.length]))
        self.do(framed(moves))
        self.do(trim(1, 0, rng.choice([0, 20])))
        self.start = partitions.read_state(self.w, 1, 0).start_offset
        if rng.random() < 0.4:
            objects = {}
            archive_kit.archive_topic(self, 1, objects, below=70, chunk_batches=30)
            store.chunks = archive_kit.source(store, objects)
        self.publish(10)

    def rows(self):
        return [row for row in partitions.index_scan(self.w, 1, 0, 0) if row.chunk is None]

    def publish(self, batches):
        rng, ops, sizes = self.rng, [], self.rng.choice([[1], [1], [1, 1, 2, 5]])
        for number in range(batches):
            data = random_batch(rng, self.variety)
            if (size := rng.choice(sizes)) > 1:
                data = encode_batch([b"%d" % n for n in range(size)], None, rng.sample(range(100), size))
            elif rng.random() < 0.005:
                data = encode_batch([b"a redriven copy"], None, 50, [[("b", MARK)]])
            batch = decode_batch(data)
            self.kept |= {self.end + at: fields(batch, at) for at in range(batch.count)}
            self.end += batch.count
            ops.append(append_of(data))
            if rng.random() < 0.3:
                ops.append(append_of(encode_batch([bytes(rng.choice([5] * 30 + [20_000]))]), partition=1))
            if rng.random() < 0.3 or number == batches - 1:
                assert not any(result.HasField("error") for result in self.run(*ops).results)
                ops.clear()

    def removal(self, among):
        """Draft a rewrite, by which compaction, erasures and withdrawals all remove records."""
        offsets = self.rng.sample(among, 2)
        for offset in offsets:
            self.kept.pop(offset, None)
        return removal(self.w, 1, *offsets)

    def damage(self, kind, row):
        """Change the committed file, and return the table and the key of the damaged row."""
        in_index = kind.endswith("index row")
        table = Table.INDEX if in_index else Table.JOURNAL
        key = partitions.row_key(row) if in_index else journal.row_key(row.log_index)
        environment = self.store._side.environment
        with environment.env.begin(write=True, db=environment.dbs[table]) as txn:
            stored = bytearray(txn.get(key))
            within = range(len(stored)) if in_index else range(row.position, row.position + row.length)
            at = self.rng.choice(within)
            stored[at] ^= 1 << self.rng.randrange(8)
            if kind.startswith("no "):
                txn.delete(key)
            else:
                txn.put(key, bytes(stored[:at] if kind == "short entry" else stored))
        return table, key


def random_options(rng, log, times_us):
    first_us, last_us = rng.choice(times_us[:20]), rng.choice(times_us[80:])
    return {
        "stop": rng.choice([None, rng.randrange(150, log.end)]),
        "max_bytes": rng.choice([1 << 20, rng.randrange(1_000, 5_000)]),
        "max_records": rng.choice([9_999, rng.randrange(50, 300)]),
        "max_rows": rng.choice([9_999, rng.randrange(50, 300)]),
        "window": rng.choice(
            [None, None, TimeWindow("record", 2, 99), TimeWindow("append", first_us, last_us)]
        ),
        "with_blanks": rng.random() < 0.5,
    }


def merged(reader):
    """Return the partition and the value of each record of a merged replay, in its order."""
    log, found = MergedLog(None, joins=True), []
    states = partitions.scan_states(reader, 1)
    log.add(reader, [Span(PartitionRef("t", 1, n), at.start_offset, at.next_offset) for _, n, at in states])
    while not log.ended:
        items = log.step(reader, 1 << 20, 999).slices
        values = [iter(decode_batch(item.data).values) for item in items]
        order = interleaving(items) or [n for at, item in enumerate(items) for n in (at, item.records)]
        for at, count in zip(order[::2], order[1::2], strict=True):
            found += [(items[at].row.partition, next(values[at])) for _ in range(count)]
    return found


@pytest.mark.parametrize("seed", range(12))
def test_both_paths_give_the_same_records_and_stop_at_the_same_damage(seed, store, paths):
    rng, damage = random.Random(seed), DAMAGES[seed % len(DAMAGES)]
    log = RandomLog(store, rng)
    rows = log.rows()
    times_us, victim = [row.append_time_us for row in rows], rng.choice(rows[90:-45])
    late_removal = log.removal(range(rows[-40].base_offset, log.end))
    store.commit()
    damaged = damage and log.damage(damage, victim)
    # These changes stay in the overlay, where the removal hides rows that LMDB still shows.
    log.do(framed(late_removal))
    log.publish(50)
    store.show()

    with store.read() as reader:
        for _ in range(9):
            start, options = log.start + rng.randrange(60), random_options(rng, log, times_us)
            joins = options | {"joins": True, "in_long_run": rng.random() < 0.7}
            found = paths.agreed(partial(read, reader, start, **joins))
            assert found == read(reader, start, **options | {"with_blanks": False})
        whole = paths.agreed(lambda: read(reader, log.start, joins=True, **UNLIMITED))
        if damaged:
            # The error names the row that the broker then fetches from another replica.
            assert whole.pop()[:2] == damaged
        else:
            paths.agreed(lambda: merged(reader))
    end = log.end
    if damaged:
        # All records before the damage are served. A cut or missing entry may hold earlier batches too.
        end = whole[-1][0] + 1
        assert min(row.base_offset for row in rows if row.log_index == victim.log_index) - 2 <= end
        assert end <= victim.base_offset
    expected = [(offset, *log.kept[offset]) for offset in range(log.start, end) if offset in log.kept]
    assert [(offset, *rest) for offset, _, *rest in whole] == expected
    assert paths.by_column >= 4


def singles(store, batches):
    log = Replica(store=store)
    log.topic("t")
    for at in range(0, len(batches), 4):
        log.run(*map(append_of, batches[at : at + 4]))
    store.commit()
    return log


def spans(store, **options):
    with store.read() as reader:
        step = read_step(reader, REF, 0, joins=True, **UNLIMITED | options)
    return [(item.first, item.last, item.row) for item in step.slices]


def test_both_paths_end_their_joins_at_the_same_limits(store, paths):
    singles(store, [encode_batch([bytes(9 + n)], None, n * 7 % 100) for n in range(130)])
    limits = [{}, {"max_bytes": 5_000}, {"max_rows": 100}, {"stop": 101}, {"max_records": 70}]
    for limit in limits:
        paths.agreed(partial(spans, store, **limit))
    assert paths.by_column == len(limits)


def test_a_wrong_checksum_of_a_producer_is_not_replaced_in_a_long_run(store, paths):
    good = encode_batch([b"abc"])
    log = singles(store, [good] * 100)
    log.run(append_of(good).replace(b"abc", b"abd"), *[append_of(good)] * 9)
    store.commit()
    assert [first for first, *_ in paths.agreed(lambda: spans(store))] == [0, 40, 80, 100, 101]


def test_batches_that_other_clients_encode_differently_keep_their_records(store, paths):
    good = encode_batch([b"abc"], None, 3)
    packed = encode_batch([b"z" * 500], None, 4, None, Compression.ZSTD)
    records = records_pb2.Records(values=[b"d"], base_timestamp_us=5, timestamp_deltas_us=[2])
    payload = records.SerializeToString()
    with_delta = records_pb2.RecordBatch(count=1, crc32c=google_crc32c.value(payload), records=payload)
    odd = [
        with_delta.SerializeToString(),
        good[2:] + good[:2],  # The count comes last.
        packed[:2] + packed[4:] + packed[2:4],  # The compression comes last.
    ]
    singles(store, [batch for each in odd for batch in (*[good] * 50, each)])
    with store.read() as reader:
        found = paths.agreed(partial(read, reader, 0, joins=True, **UNLIMITED))
        assert found == read(reader, 0, **UNLIMITED)
    assert (len(found), paths.by_column) == (153, 1)


def test_a_batch_with_a_right_checksum_in_the_wrong_place_is_not_served(store, paths):
    log = singles(store, [encode_batch([b"%03d" % n]) for n in range(120)])
    row, other = (partitions.index_at(log.w, 1, 0, offset) for offset in (100, 7))
    key = journal.row_key(row.log_index)
    intact = log.w.get(Table.JOURNAL, key)
    batches = [partitions.read_batch(log.w, each) for each in (row, other)]
    log.w.put(Table.JOURNAL, key, intact.replace(*batches))
    store.commit()
    with store.read() as reader:
        *served, error = paths.agreed(lambda: read(reader, 0, joins=True, **UNLIMITED))
    assert (len(served), error[:2], paths.by_column) == (100, (Table.JOURNAL, key), 1)
    # A repair is visible in the overlay before LMDB commits it.
    log.w.put(Table.JOURNAL, key, intact)
    store.show()
    assert [span[:2] for span in spans(store)] == [(0, 39), (40, 79), (80, 119)]


def test_a_long_run_costs_far_fewer_lines_by_column(store, monkeypatch):
    singles(store, [encode_batch([b"v"], None, n) for n in range(3 * slices.MAX_JOINED_RECORDS)])
    lines = []

    def counted():
        with LineCount() as count:
            found = spans(store)
        lines.append(count.lines)
        return found

    Paths(monkeypatch).agreed(counted)
    by_row, by_column = lines
    assert by_column < 0.7 * by_row


@pytest.mark.parametrize(("count", "size", "by_row"), [(600, 10, 0), (600, 1_400, 0), (200, 10, 1)])
def test_a_reader_that_is_far_behind_joins_by_column_at_any_size(store, monkeypatch, count, size, by_row):
    singles(store, [encode_batch([bytes(size)], None, n) for n in range(count)])
    joins = Mock(wraps=slices._join)
    monkeypatch.setattr(slices, "_join", joins)
    assert spans(store)[-1][1] == count - 1
    assert joins.call_count == by_row
    Paths(monkeypatch).agreed(lambda: spans(store))


@pytest.mark.parametrize("seed", range(4))
def test_both_paths_give_the_same_records_if_their_sizes_differ_widely(seed, store, monkeypatch):
    rng = random.Random(seed)
    sizes = [rng.choice([1, 4_000]) for _ in range(8)]
    singles(store, [encode_batch([rng.randbytes(size)], None, 7) for size in sizes for _ in range(70)])
    with store.read() as reader:
        found = Paths(monkeypatch).agreed(partial(read, reader, 0, joins=True, **UNLIMITED))
        assert found == read(reader, 0, **UNLIMITED)
