"""Reading small batches as one gives what reading them one by one gives."""

from __future__ import annotations

import random

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.delivery.log.batch_cache import BatchCache
from holdfast.cluster.delivery.log.joined_batches import can_join, join_batches
from holdfast.cluster.delivery.log.merging import MergedLog, Span
from holdfast.cluster.delivery.log.reading import read_step
from holdfast.cluster.delivery.log.slices import MAX_JOINED_BYTES, MAX_JOINED_RECORDS
from holdfast.cluster.routing.router import Router
from holdfast.common.time_window import TimeWindow
from holdfast.errors import CorruptBatchError
from holdfast.records import Compression, check_batch, encode_batch
from holdfast.rpc.services.consume.delivery_wire import batches_field
from holdfast.storage import journal, partitions
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from tests.support.routing_kit import Routed, record, set_route

from .joining_kit import REF, UNLIMITED, append_of, fields, random_batch, read


def random_log(rng):
    """Return a replica with 60 batches, of which some have lost records."""
    log, variety = Routed("t"), rng.choice([0.02, 0.1, 0.4])
    for _ in range(60):
        data = random_batch(rng, variety)
        log.time_us += rng.randrange(3)
        log.do(append_of(data))
    draft = RewriteDraft()
    for row in list(partitions.index_scan(log.w, 1, 0, 0))[rng.randrange(20) :: 20]:
        draft.remove(log.w, row, [row.base_offset])
    log.do(encode_op(draft.op, draft.batches))
    return log


@pytest.mark.parametrize("seed", range(24))
def test_joined_reads_give_the_same_records_and_stop_at_the_same_damage(seed):
    rng = random.Random(seed)
    log = random_log(rng)
    rows = [row for row in partitions.index_scan(log.w, 1, 0, 0) if not row.is_hole]
    assert any(item.joined for item in read_step(log.w, REF, 0, joins=True, **UNLIMITED).slices)
    victim = rng.choice(rows[20:])
    key = journal.row_key(victim.log_index)
    if seed % 4 == 1:
        log.w.delete(Table.INDEX, partitions.row_key(victim))
    elif seed % 4 == 2:
        log.w.delete(Table.JOURNAL, key)
    elif seed % 4 == 3:
        entry = bytearray(log.w.get(Table.JOURNAL, key))
        entry[victim.position + rng.randrange(victim.length)] ^= 1
        log.w.put(Table.JOURNAL, key, bytes(entry))
    by_append = TimeWindow("append", rows[10].append_time_us, rows[45].append_time_us)
    for _ in range(12):
        start = rng.randrange(20)
        options = {
            "stop": rng.choice([None, rng.randrange(rows[-1].next_offset)]),
            "max_bytes": rng.choice([200, 1 << 20]),
            "max_records": rng.choice([7, 999]),
            "max_rows": rng.choice([1, 5, 999]),
            "window": rng.choice([None, None, TimeWindow("record", 10, 90), by_append]),
            "with_blanks": rng.random() < 0.5,
        }
        expected = read(log.w, start, **options | {"with_blanks": False})
        assert read(log.w, start, joins=True, **options) == expected


@pytest.mark.parametrize("seed", range(6))
def test_the_cache_gives_the_same_records_in_any_order(seed):
    rng = random.Random(seed)
    log, cache, joined = random_log(rng), BatchCache(60_000), 0
    for offset, *expected in rng.choices(read(log.w, 0, **UNLIMITED), k=150):
        columns = cache.at(log.w, 1, 0, offset, rng.randrange(30))
        assert [columns.append_time_at(offset), *fields(columns.batch, offset - columns.base)] == expected
        joined += columns.is_joined
    assert joined


def test_a_join_is_bounded_in_records_and_bytes():
    log = Routed("t")
    for _ in range(40):
        log.publish("t", *[record(b"")] * 16)
    for _ in range(70):
        log.publish("t", record(bytes(4_000)))
    slices = read_step(log.w, REF, 0, joins=True, **UNLIMITED).slices
    assert (len(slices), slices[0].records) == (3, MAX_JOINED_RECORDS)
    assert len(slices[1].data) <= MAX_JOINED_BYTES
    assert read_step(log.w, REF, 640, joins=True, **UNLIMITED | {"max_bytes": 9_000}).records == 2


def test_a_new_checksum_never_covers_a_wrong_one():
    good = encode_batch([b"abc"])
    with pytest.raises(CorruptBatchError):
        join_batches([good, good.replace(b"abc", b"abd")])


def append(log, data, count):
    op = log_pb2.AppendOp(topic_id=1)
    op.batches.add(count=count, length=len(data))
    log.do(encode_op(log_pb2.Op(append=op), [data]))


def test_a_batch_that_was_stored_with_a_wrong_checksum_does_not_hold_up_its_neighbours():
    log, good = Routed("t"), encode_batch([b"abc"])
    bad = good.replace(b"abc", b"abd")
    for data in (good, good, bad, good, good):
        append(log, data, 1)
    slices = read_step(log.w, REF, 0, joins=True, **UNLIMITED).slices
    assert [(item.first, item.last) for item in slices] == [(0, 1), (2, 2), (3, 4)]
    assert slices[1].data == bad
    assert BatchCache().at(log.w, 1, 0, 0, 5).values == [b"abc"] * 2


def test_the_bitmaps_of_removed_records_count_towards_the_size_of_a_message():
    log, count, max_bytes = Routed("t"), 8_000, 3_000
    for _ in range(12):
        append(log, encode_batch([b"v"] * count), count)
    for row in list(partitions.index_scan(log.w, 1, 0, 0)):
        draft = RewriteDraft()
        draft.remove(log.w, row, range(row.base_offset + 1, row.next_offset))
        log.do(encode_op(draft.op, draft.batches))
    merged = MergedLog(None, with_blanks=True)
    merged.add(log.w, [Span(REF, 0, 12 * count)])
    single = read_step(log.w, REF, 0, with_blanks=True, **UNLIMITED | {"max_bytes": max_bytes})
    for step in (single, merged.step(log.w, max_bytes, 999)):
        assert 0 < batches_field("t", step.slices)[1] <= max_bytes


def test_a_batch_that_names_its_compression_last_is_not_joined():
    usual = encode_batch([b"abc"], compression=Compression.ZSTD)
    reordered = usual[:2] + usual[4:] + usual[2:4]
    assert check_batch(reordered).count == 1
    assert not can_join(reordered)


def test_a_route_does_not_copy_a_record_that_was_removed_after_it_was_joined():
    log = Routed("t", "copies")
    log.do(set_route("r", "t", to="copies"))
    for value in (b"a", b"b", b"c", b"d"):
        log.publish("t", record(value))
    # A full step leaves the route with work, so the router keeps its cache.
    log.router = Router(max_step_bytes=1)
    log.commit(log.plan())
    assert log.values("copies") == [b"a"]
    draft = RewriteDraft()
    draft.remove(log.w, partitions.index_at(log.w, 1, 0, 2), [2])
    log.do(encode_op(draft.op, draft.batches))
    log.drain()
    assert log.values("copies") == [b"a", b"b", b"d"]


def test_a_route_stops_at_its_horizon_within_a_join():
    log = Routed("t", "copies")
    log.do(set_route("r", "t", to="copies"))
    for value in (b"a", b"b", b"c"):
        log.publish("t", record(value))
    log.commit(log.plan(horizon=log.index - 1))
    assert log.values("copies") == [b"a", b"b"]
