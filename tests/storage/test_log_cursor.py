"""A cursor yields what one plain pass does, whatever its budget, the holes and the archived chunks."""

import random

import pytest

from holdfast.cluster import log_cursor
from holdfast.cluster.log_cursor import LogCursor
from holdfast.storage import journal, partitions, views
from holdfast.storage.archive import NotLoadedError
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Table
from tests.support.archive_kit import archive_topic, pack_topic, source
from tests.support.replica_kit import Replica, trim
from tests.support.rewrite_kit import framed, put, records, removal


def filled(sizes):
    """Return a replica whose topic 1 has batches of these sizes."""
    replica = Replica()
    replica.topic()
    for number, size in enumerate(sizes):
        replica.do(put(1, *(f"{number}={at}" for at in range(size))))
    return replica


def offsets(cursor, reader):
    return [row.base_offset for row, _ in cursor.batches(reader)]


@pytest.mark.parametrize("seed", range(40))
def test_any_budget_holes_and_archived_chunks_give_the_records_of_a_plain_pass(seed, monkeypatch):
    draw = random.Random(seed)
    monkeypatch.setattr(log_cursor, "STEP_WORK", draw.choice((1, 70, 300, 8_000)))
    sizes = [draw.randint(1, 4) for _ in range(24)]
    replica, total, objects = filled(sizes), sum(sizes), {}
    replica.do(framed(removal(replica.w, 1, *draw.sample(range(total), draw.randrange(1, total)))))
    first, end = draw.randrange(total // 3), total - draw.randrange(total // 3)
    expected = [item for item in records(replica.w, 1).items() if first <= item[0] < end]
    cursor, found, cached = LogCursor(1, 0, first, end), [], {}

    def from_cache(chunk):
        if chunk not in cached:
            raise NotLoadedError(chunk)
        return cached[chunk]

    # Each row and each chunk needs at most one step. Rows move to the archive between any two steps.
    for _ in range(2 * len(sizes) + 1):
        below = draw.randrange(total + 1)
        if draw.random() < 0.4 and pack_topic(replica, 1, below):
            archive_topic(replica, 1, objects, below, chunk_batches=draw.randint(1, 5))
        try:
            for row, batch in cursor.batches(views.with_chunks(replica.w, from_cache)):
                for offset, pair in enumerate(zip(batch.keys, batch.values, strict=True), row.base_offset):
                    if first <= offset < end and not row.is_removed(offset):
                        found.append((offset, b"=".join(pair).decode()))
                if draw.random() < 0.2:
                    cursor.end_step()
        except NotLoadedError as miss:
            cached = {miss.missing: source(replica.store, objects)(miss.missing)}
    assert cursor.done
    assert found == expected


def test_a_step_ends_when_its_work_is_spent_or_its_caller_ends_it(monkeypatch):
    monkeypatch.setattr(log_cursor, "STEP_WORK", 100)
    replica, cursor = filled([1] * 12), LogCursor(1, 0, 0, 12)
    assert offsets(cursor, replica.w) == [0, 1]
    assert [row.base_offset for row in cursor.rows(replica.w)] == [2, 3, 4, 5, 6]
    for _ in cursor.rows(replica.w):
        cursor.spend(100)
    for _ in cursor.rows(replica.w):
        cursor.end_step()
    assert cursor.offset == 9
    assert [row.base_offset for row, _ in cursor.batches(replica.w, lambda row: row.base_offset > 10)] == [11]


@pytest.mark.parametrize("table", [Table.INDEX, Table.JOURNAL])
def test_a_cursor_stops_at_damage_and_continues_after_the_repair(table):
    replica, cursor, found = filled([1] * 3), LogCursor(1, 0, 0, 3), []
    row = partitions.index_at(replica.w, 1, 0, 1)
    key = partitions.row_key(row) if table is Table.INDEX else journal.row_key(row.log_index)
    intact = replica.w.get(table, key)
    if table is Table.INDEX:
        replica.w.delete(table, key)
    else:
        replica.w.put(table, key, intact[: row.position] + bytes(len(intact) - row.position))
    with pytest.raises(DamagedRowError):
        found.extend(row.base_offset for row, _ in cursor.batches(replica.w))
    replica.w.put(table, key, intact)
    assert (found, offsets(cursor, replica.w)) == ([0], [1, 2])


def test_a_cursor_passes_over_what_retention_or_a_deletion_has_removed():
    replica = filled([1] * 4)
    replica.do(trim(1, 0, 2))
    assert offsets(LogCursor(1, 0, 0, 4), replica.w) == [2, 3]
    partitions.drop(replica.w, 1, 0, limit=9)
    cursor = LogCursor(1, 0, 0, 4)
    assert (offsets(cursor, replica.w), cursor.done) == ([], True)
