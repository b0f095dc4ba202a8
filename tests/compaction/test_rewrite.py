"""RewriteOp: removing records and moving batches."""

from __future__ import annotations

import random
from unittest.mock import Mock

import pytest

from holdfast.cluster.commands import carries_batches, encode_op
from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.delivery.log.reading import PartitionRef, read_step
from holdfast.records import decode_batch, encode_batch
from holdfast.storage import journal, partitions, snapshot, topics, waste
from holdfast.storage.memory_store import MemoryStore
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from tests.support.digests import recompute_digest
from tests.support.replica_kit import Replica, create, delete, trim, update
from tests.support.rewrite_kit import framed, put, records, removal


def filled(**options):
    replica = Replica(**options)
    topic = replica.topic()
    for batch in ("a=0", "b=1", "c=2"), ("a=3",), ("b=4", "c=5"), ("d=6",):
        replica.do(put(topic, *batch))
    return replica, topic


def rows(replica, topic):
    return [
        (row.base_offset, row.count, row.is_hole) for row in partitions.index_scan(replica.w, topic, 0, 0)
    ]


def test_offsets_stay_and_rows_without_records_merge():
    replica, topic = filled()
    before = partitions.read_state(replica.w, topic, 0)
    replica.do(framed(removal(replica.w, topic, 1, 4, 5)))
    assert records(replica.w, topic) == {0: "a=0", 2: "c=2", 3: "a=3", 6: "d=6"}
    replica.do(framed(removal(replica.w, topic, 0, 2)))
    assert rows(replica, topic) == [(0, 3, True), (3, 1, False), (4, 2, True), (6, 1, False)]
    replica.do(framed(removal(replica.w, topic, 3)))
    assert rows(replica, topic) == [(0, 6, True), (6, 1, False)]
    after = partitions.read_state(replica.w, topic, 0)
    assert (after.start_offset, after.next_offset, after.digest) == (0, 7, before.digest)
    assert (after.rewrites.removed, after.bytes) == (6, partitions.index_at(replica.w, topic, 0, 6).length)


@pytest.mark.parametrize("seed", range(10))
def test_holes_merge_in_any_order_of_removals(seed):
    rng, replica, removed = random.Random(seed), Replica(), set()
    topic = replica.topic()
    for _ in range(16):
        replica.do(put(topic, "a=1"))
    for offset in rng.sample(range(16), 16):
        replica.do(framed(removal(replica.w, topic, offset)))
        removed.add(offset)
        starts = [at for at in range(16) if not {at - 1, at} <= removed]
        assert [base for base, *_ in rows(replica, topic)] == starts


def test_a_draft_looks_for_no_holes_beyond_the_last_one(monkeypatch):
    replica, topic = filled()
    replica.do(framed(removal(replica.w, topic, 3)))
    lookups, draft = Mock(wraps=partitions.index_at), RewriteDraft()
    later = list(partitions.index_scan(replica.w, topic, 0, 4))
    monkeypatch.setattr(partitions, "index_at", lookups)
    for row in later:
        draft.remove(replica.w, row, range(row.base_offset, row.next_offset))
    assert [call.args[3] for call in lookups.call_args_list] == [3]


def test_a_removed_record_leaves_no_byte_in_its_batch_and_the_others_keep_all_columns():
    replica = Replica()
    topic = replica.topic()
    batch = encode_batch([b"secret", b"v"], [b"ada", b"k"], [5, 9], [[("who", b"ada")], [("h", b"1")]])
    op = log_pb2.Op(append=log_pb2.AppendOp(topic_id=topic))
    op.append.batches.add(count=2, length=len(batch), min_timestamp_us=5, max_timestamp_us=9)
    replica.do(encode_op(op, [batch]))
    replica.do(framed(removal(replica.w, topic, 0)))
    left = decode_batch(partitions.read_batch(replica.w, partitions.index_at(replica.w, topic, 0, 0)))
    assert (left.keys, left.values, left.timestamps_us) == ([b"", b"k"], [b"", b"v"], [9, 9])
    assert [list(headers) for headers in left.headers] == [[], [("h", b"1")]]


def test_an_entry_is_freed_with_its_last_batch_and_counts_as_waste_until_then():
    replica = Replica(level=4)
    topic, other = replica.topic(), replica.topic("other")
    replica.run(put(topic, "a=old"), put(other, "x=1"))
    shared = partitions.index_at(replica.w, topic, 0, 0)
    journal.trim_to(replica.w, shared.log_index, 1, 100)
    replica.do(framed(removal(replica.w, topic, 0)))
    assert list(waste.scan(replica.w)) == [(shared.log_index, shared.length)]
    draft = RewriteDraft()
    draft.move(replica.w, partitions.index_at(replica.w, other, 0, 0))
    replica.do(framed(draft))
    assert (journal.read(replica.w, shared.log_index), list(waste.scan(replica.w))) == (None, [])
    assert records(replica.w, other) == {0: "x=1"}
    assert recompute_digest(replica.w, other, 0) == (partitions.read_state(replica.w, other, 0).digest, 0)


@pytest.mark.parametrize("meanwhile", ["rewrite", "repeat", "trim", "delete"])
def test_a_rewrite_of_rows_that_have_changed_is_refused(meanwhile):
    replica, topic = filled()
    late = framed(removal(replica.w, topic, 0))
    others = {"rewrite": framed(removal(replica.w, topic, 1)), "repeat": late, "trim": trim(topic, 0, 3)}
    replica.do(others.get(meanwhile, delete("t")))
    assert replica.refused(late)[0] == ("UNKNOWN_TOPIC" if meanwhile == "delete" else "FAILED_PRECONDITION")


def test_a_rewrite_cannot_bring_a_record_back_or_change_a_moved_batch():
    replica, topic = filled()
    replica.do(framed(removal(replica.w, topic, 0)))
    draft = removal(replica.w, topic, 1)
    for removed, reason in (b"\x02", "INVALID_ARGUMENT"), (b"\x01", "MALFORMED_BATCH"):
        op = draft.op
        op.rewrite.partitions[0].batches[0].removed = removed
        assert replica.refused(encode_op(op, draft.batches))[0] == reason


def test_compaction_is_refused_once_it_is_turned_off_and_everything_below_level_4():
    replica, topic = filled()
    assert replica.refused(framed(removal(replica.w, topic, 0, compaction=True)))[0] == "FAILED_PRECONDITION"
    replica, topic = filled(level=3)
    assert replica.refused(framed(removal(replica.w, topic, 0)))[0] == "INVALID_ARGUMENT"
    assert not replica.do(create("c", compact_after_ms=5)).topic.limits.HasField("compact_after_ms")


def test_batches_of_the_first_level_can_be_rewritten():
    replica, topic = filled(level=1)
    replica.follow(4)
    replica.do(framed(removal(replica.w, topic, 1, 3)))
    assert list(records(replica.w, topic)) == [0, 2, 4, 5, 6]
    assert recompute_digest(replica.w, topic, 0).digest == partitions.read_state(replica.w, topic, 0).digest


@pytest.mark.parametrize("damaged", [Table.INDEX, Table.JOURNAL])
def test_a_replica_with_a_damaged_row_or_batch_applies_the_rewrite_and_is_whole_again(damaged):
    (healthy, topic), (replica, _) = filled(), filled()
    row = partitions.index_at(replica.w, topic, 0, 0)
    replica.store.commit()
    key = partitions.row_key(row) if damaged is Table.INDEX else journal.row_key(row.log_index)
    assert replica.store.flip_bit(damaged, key, 500)
    op = framed(removal(healthy.w, topic, 1))
    healthy.do(op)
    replica.do(op)
    assert replica.dump() == healthy.dump()
    assert records(replica.w, topic) == records(healthy.w, topic)


def test_only_an_operation_that_says_so_brings_batches_to_a_full_disk():
    replica, topic = filled()
    assert carries_batches(framed(removal(replica.w, topic, 0)))
    assert not carries_batches(framed(removal(replica.w, topic, 0, on_full_disk=True)))
    assert not carries_batches(framed(removal(replica.w, topic, 3)))


def test_an_update_that_does_not_know_compaction_keeps_it():
    replica = Replica()
    replica.topic(compact_after_ms=5, priority=3)
    replica.do(update("t", retention_ms=9, priority=3))
    row = topics.find(replica.w, "t")
    assert (row.compact_after_ms, row.tombstone_ttl_ms, row.priority) == (5, 86_400_000, 3)
    assert replica.do(update("t", compact_after_ms=0)).topic.limits.compact_after_ms == 0
    assert replica.refused(update("t", tombstone_ttl_ms=-1))[1] == {"field": "limits.tombstone_ttl_ms"}
    assert replica.refused(create("holdfast.audit", compact_after_ms=1))[0] == "INVALID_ARGUMENT"


@pytest.mark.parametrize("seed", range(10))
def test_random_removals_and_trims_agree_with_a_model_also_in_a_snapshot(seed):
    draw, replica, model, end = random.Random(seed), Replica(), {}, 0
    topic = replica.topic()
    for _ in range(60):
        pick = draw.random()
        if pick < 0.45 or not model:
            new = {end + at: f"k={end + at}" for at in range(draw.randint(1, 12))}
            replica.do(put(topic, *new.values()))
            model, end = model | new, end + len(new)
        elif pick < 0.9:
            chosen = draw.sample(sorted(model), draw.randint(1, min(8, len(model))))
            replica.do(framed(removal(replica.w, topic, *chosen)))
            model = {at: record for at, record in model.items() if at not in chosen}
        else:
            replica.do(trim(topic, 0, draw.randint(0, end) // 2))
        state = partitions.read_state(replica.w, topic, 0)
        model = {at: record for at, record in model.items() if at >= state.start_offset}
        assert state.next_offset - state.start_offset - state.rewrites.removed == len(model)
        assert read_in_steps(replica.w, topic, state, draw) == list(model)
    assert recompute_digest(replica.w, topic, 0).digest == state.digest
    copy = MemoryStore()
    importer = snapshot.Importer(copy)
    for piece in snapshot.export(replica.w):
        importer.feed(piece)
    importer.install()
    assert records(copy.writer(), topic) == model
    replica.do(delete("t"))
    assert [replica.w.count(table) for table in (Table.INDEX, Table.REFS, Table.WASTE)] == [0, 0, 0]


def read_in_steps(reader, topic, state, draw):
    found, offset = [], state.start_offset
    while offset < state.next_offset:
        bounds = {"max_bytes": draw.randint(1, 900), "max_records": draw.randint(1, 9), "max_rows": 3}
        step = read_step(reader, PartitionRef("t", topic, 0), offset, stop=None, **bounds)
        assert step.next_offset > offset
        found += [at for item in step.slices for at in range(item.first, item.last + 1)]
        offset = step.next_offset
    return found
