"""The archive's rows and replicated rules."""

import pytest
from msgspec.structs import replace

from holdfast.cluster.archive.planning import ObjectDraft, Sizes, waiting
from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.cluster.state.archive_losses import forget_op
from holdfast.cluster.state.archive_ops import store_op
from holdfast.cluster.state.digest import read_digests
from holdfast.cluster.state.retention import plan_trims
from holdfast.storage import archive, chunks, journal, lineage, partitions, rewrites, snapshot, topics, views
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.memory_store import MemoryStore
from holdfast.storage.port import Table
from tests.support.archive_kit import archive_topic, enable, op, pack_topic, source, upload
from tests.support.digests import recompute_digest
from tests.support.replica_kit import Replica, append, create, delete, trim, update
from tests.support.rewrite_kit import framed, put, records, removal


def filled():
    """Return a replica whose topic 1 has ten batches of two records."""
    replica = Replica()
    replica.topic()
    for n in range(10):
        replica.do(put(1, f"a={n}", f"b={n}"))
    enable(replica, 1)
    return replica


def loaded(replica, objects):
    return views.with_chunks(replica.w, source(replica.store, objects))


def never_fetch(chunk):
    raise AssertionError(f"{chunk} were fetched")


def test_a_once_compacted_topic_keeps_its_records_and_digests_kafka_15301():
    replica, objects = filled(), {}
    replica.do(framed(removal(replica.w, 1, 1, 4, 5, 6, 7)))
    before = records(replica.w, 1), read_digests(replica.w), recompute_digest(replica.w, 1, 0)
    archive_topic(replica, 1, objects, below=16)
    r = loaded(replica, objects)
    assert (records(r, 1), read_digests(r), recompute_digest(r, 1, 0)) == before
    assert (r.count(Table.INDEX), r.count(Table.REFS), archive.totals(r, 1).records) == (2, 2, 11)
    replica.do(trim(1, 0, 16))
    state = partitions.read_state(r, 1, 0)
    assert state.rewrites.removed == 0
    assert state.bytes == sum(row.length for row in partitions.index_scan(r, 1, 0, 0))


def test_searches_give_the_same_offsets_from_at_most_one_chunk():
    replica, objects, fetched = Replica(), {}, set()
    replica.topic()
    began_us = replica.time_us
    for n in range(30):
        replica.do(append(1, [(0, 2)], times=(n - n % 7, n + n % 3)))
    state = partitions.read_state(replica.w, 1, 0)

    def searches(r):
        for n in range(35):
            yield partitions.offset_at_time(r, 1, 0, n, "record")
            yield partitions.offset_at_time(r, 1, 0, began_us + 1000 * n, "append")
            yield partitions.offset_after(r, 1, 0, state, n)

    def counting(chunk):
        fetched.add(chunk)
        return source(replica.store, objects)(chunk)

    expected = list(searches(replica.w))
    archive_topic(replica, 1, objects, below=50)
    for wanted, found in zip(expected, searches(views.with_chunks(replica.w, counting)), strict=True):
        assert found == wanted
        assert len(fetched) <= 1
        fetched.clear()


@pytest.mark.parametrize(
    "meanwhile",
    [
        lambda replica: framed(removal(replica.w, 1, 3)),
        lambda _: trim(1, 0, 2),
        lambda _: update("t", archive_after_ms=0),
        lambda _: op(settle_objects={"close": [1]}),
    ],
    ids=["erased", "trimmed", "turned off", "given up"],
)
def test_an_outdated_upload_evicts_nothing(meanwhile):
    replica = filled()
    placed, size = upload(replica, pack_topic(replica, 1), {})
    replica.do(meanwhile(replica))
    assert replica.refused(op(store_chunks=store_op(placed, size)))[0] == "FAILED_PRECONDITION"


def test_chunks_are_stored_once_and_in_order_and_a_late_rewrite_is_refused():
    replica = filled()
    rewrite = framed(removal(replica.w, 1, 0))
    placed, size = upload(replica, pack_topic(replica, 1, chunk_batches=1), {})
    replica.refused(op(store_chunks=store_op([placed[0], placed[2]], size)))
    replica.refused(op(store_chunks={"object_number": 1, "chunks": [{"row": b"short"}]}))
    replica.do(op(store_chunks=store_op(placed, size)))
    replica.refused(op(store_chunks=store_op(placed, size)))
    assert replica.refused(rewrite)[0] == "FAILED_PRECONDITION"


def test_a_replaced_chunk_counts_as_a_rewrite_and_leaves_waste():
    replica, objects = filled(), {}
    old = archive_topic(replica, 1, objects)[0]
    first, *rest = source(replica.store, objects)(old)
    placed, size = upload(
        replica, [chunks.pack([replace(rewrites.as_hole(first), data=b""), *rest])], objects
    )
    swap = op(store_chunks=store_op(placed, size, [old]))
    assert (1, 0) in replica.run(swap).touched
    replica.refused(swap)
    replica.store.commit()
    assert list(records(loaded(replica, objects), 1)) == list(range(2, 20))
    assert partitions.read_state(replica.w, 1, 0).rewrites.removed == 2
    assert [row.has_waste for row in archive.scan_objects(replica.w)] == [True, False]


@pytest.mark.parametrize("by", ["age", "size"])
def test_retention_drops_only_whole_expired_chunks_without_a_fetch(by):
    replica = filled()
    seventh = partitions.index_at(replica.w, 1, 0, 12)
    archive_topic(replica, 1, {})
    replica.do(
        update("t", **({"retention_ms": 1} if by == "age" else {"retention_bytes": 4 * seventh.length}))
    )
    r, now_us = views.with_chunks(replica.w, never_fetch), seventh.append_time_us + 1000
    (planned,) = plan_trims(r, now_us)
    replica.do(op(trim=planned.trim))
    assert read_digests(r)[0].start_offset == 8
    assert plan_trims(r, now_us) == []


def test_an_object_is_forgotten_only_after_its_last_chunk():
    replica = filled()
    archive_topic(replica, 1, {})
    replica.do(op(settle_objects={"forget": [1]}))
    assert not list(archive.unsettled_objects(replica.w))
    replica.do(delete("t"))
    assert [(o.is_dead, o.since_us) for o in archive.unsettled_objects(replica.w)] == [
        (True, replica.time_us)
    ]
    replica.do(op(settle_objects={"forget": [1]}))
    assert not replica.w.count(Table.CHUNKS)
    assert not list(archive.scan_objects(replica.w))


def test_a_snapshot_and_a_vacuum_keep_only_local_batches_and_see_no_damage():
    replica, objects, copy = filled(), {}, MemoryStore()
    before, evicted = records(replica.w, 1), partitions.index_at(replica.w, 1, 0, 2)
    batch = partitions.read_batch(replica.w, evicted)
    archive_topic(replica, 1, objects, below=16)
    importer = snapshot.Importer(copy)
    for piece in snapshot.export(views.with_chunks(replica.w, never_fetch)):
        importer.feed(piece)
    importer.install()
    vacuum(replica.store)
    for store in copy, replica.store:
        store.chunks = source(store, objects)
        with store.read() as r:
            assert r.get(Table.JOURNAL, journal.row_key(evicted.log_index)) is None
            assert not partitions.lacks_batch(r, partitions.row_key(evicted))
            assert partitions.read_batch(r, evicted) == batch
            assert records(r, 1) == before


def test_a_missing_local_row_is_named_for_repair():
    replica = filled()
    archive_topic(replica, 1, {}, below=16)
    key = partitions.row_key(partitions.index_at(replica.w, 1, 0, 16))
    replica.w.delete(Table.INDEX, key)
    assert partitions.missing_batch(replica.w, 1, 0, 17).key == key
    assert partitions.lacks_batch(replica.w, key)


def test_a_missing_row_of_a_chunk_is_damage_and_no_gap():
    replica, objects = filled(), {}
    archive.drop_chunk(replica.w, archive_topic(replica, 1, objects)[1], 0)
    with pytest.raises(DamagedRowError, match="table chunks"):
        list(rewrites.rows_between(loaded(replica, objects), 1, 0, 0, 20))


def test_a_draft_takes_the_oldest_due_chunks_and_no_chunk_spans_hours():
    replica = Replica()
    replica.topic(partitions=2)
    enable(replica, 1)
    for partition, pause_us in (1, 0), (1, 0), (0, 0), (1, 2 * 3_600_000_000), (0, 0):
        replica.time_us += pause_us
        replica.do(append(1, [(partition, 1)]))
    topic = topics.read(replica.w, 1)

    def drafted(sizes):
        draft = ObjectDraft(replica.w, topic, replica.time_us, sizes)
        return [(rows[0].partition, len(rows)) for rows in iter(lambda: draft.next_chunk(replica.w), [])]

    assert waiting(replica.w, topic, replica.time_us).records == 4
    assert drafted(Sizes()) == [(1, 2), (1, 1), (0, 1)]
    assert drafted(Sizes(chunk_bytes=1, object_bytes=1)) == [(1, 1)]
    lineage.note_dead_letters(replica.w, 1)
    assert drafted(Sizes()) == []


def test_the_rules_of_the_topic_setting():
    assert Replica().refused(create("t", archive_after_ms=1))[0] == "FAILED_PRECONDITION"
    replica = filled()
    assert replica.do(update("t", retention_ms=5)).topic.limits.archive_after_ms == 1
    replica.refused(update("t", archive_after_ms=-1))
    replica.refused(update("t", compact_after_ms=1))
    archive_topic(replica, 1, {})
    replica.refused(update("t", archive_after_ms=0, compact_after_ms=1))
    replica.do(trim(1, 0, 20))
    replica.do(update("t", archive_after_ms=0, compact_after_ms=1))


def test_the_archive_waits_for_level_5():
    replica = Replica(level=4)
    replica.topic(archive_after_ms=1)
    replica.do(put(1, "a=0"))
    assert topics.read(replica.w, 1).archive_after_ms == 0
    replica.refused(op(set_archive={"url": "/archive", "marker": "token"}))
    replica.refused(op(update_topic={"name": "t", "unchanged": ["archive_after_ms"]}))
    replica.follow(5)
    archive_topic(replica, 1, objects := {})
    assert records(loaded(replica, objects), 1) == {0: "a=0"}


def test_the_row_and_the_name_of_a_salted_object_never_change():
    w, row = MemoryStore().writer(), archive.ObjectRow(1, 2, b"\xab", 3, True, 5, 4, b"saltsalt")
    archive.write_object(w, row)
    _, stored = next(w.scan(Table.ARCHIVE))
    assert stored == bytes.fromhex("00000002 0000000000000003 03 00000005 00000004") + b"saltsalt\xab"
    assert (archive.read_object(w, 1), row.name) == (row, "ab/2/000000000001-73616c7473616c74.chunks")


def test_a_move_needs_the_same_marker_and_no_upload_since_its_check():
    replica = filled()
    move = {"url": "/copy", "marker": "token", "next_object": archive.next_number(replica.w)}
    archive_topic(replica, 1, {})
    replica.refused(op(set_archive=move))
    move["next_object"] += 1
    replica.refused(op(set_archive=move | {"marker": "other"}))
    replica.do(op(set_archive=move))


def test_only_a_chunk_that_is_still_stored_is_given_up_or_reported():
    replica = filled()
    (chunk,) = archive_topic(replica, 1, {}, below=4)
    replica.do(forget := op(forget_chunks=forget_op([chunk]).forget_chunks))
    replica.refused(forget)
    replica.refused(op(forget_chunks=forget_op([archive.chunk_at(replica.w, 1, 0, 0)]).forget_chunks))
    replica.do(op(report_damage={"damaged": [chunk.object_number]}))
    assert archive.damaged_numbers(replica.w) == []


def test_a_chunk_of_only_removed_records_counts_until_retention_drops_it():
    replica, objects = filled(), {}
    replica.do(framed(removal(replica.w, 1, *range(8))))
    holes, *rest = archive_topic(replica, 1, objects, chunk_batches=1)
    assert holes.records == 0
    assert archive.totals(replica.w, 1).stored == sum(chunk.length for chunk in (holes, *rest))
    replica.do(trim(1, 0, 18))
    replica.store.commit()
    assert list(records(loaded(replica, objects), 1)) == [18, 19]
    assert archive.totals(replica.w, 1) == (2, rest[-1].size, rest[-1].length)
