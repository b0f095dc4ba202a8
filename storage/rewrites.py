"""Replaces index rows when records are removed or batches are moved, and reads which records are left.

A rewritten batch keeps its offsets and its count. Its removed records are blank, and its row has a bit for
each of them. A row without any record is a *hole*: it has no bytes, and merges with holes next to it. Other
rows never merge, because the append time of a row identifies its records to inboxes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import xxhash
from msgspec.structs import replace

from holdfast.storage import bits, partitions, waste
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.partitions import PartitionState, Rewrites
from holdfast.storage.port import Reader, Table, Writer

#: A hole covers at most this many records, because a row's count has 32 bits.
_MAX_HOLE = (1 << 32) - 1
_KEPT = re.compile("0+")
_REMOVED = re.compile("1+")


def kept_ranges(row: IndexRow, first: int, end: int) -> list[tuple[int, int]]:
    """Return the runs of a row's remaining records from offset ``first`` up to, not including, ``end``."""
    return [] if row.is_hole else _runs(_KEPT, row, first, end)


def removed_ranges(row: IndexRow, first: int, end: int) -> list[tuple[int, int]]:
    """Return the runs of a row's removed records from offset ``first`` up to, not including, ``end``."""
    if row.is_hole:
        first, end = max(first, row.base_offset), min(end, row.next_offset)
        return [(first, end)] if first < end else []
    return _runs(_REMOVED, row, first, end) if row.removed else []


def _runs(pattern: re.Pattern[str], row: IndexRow, first: int, end: int) -> list[tuple[int, int]]:
    first, end = max(first, row.base_offset), min(end, row.next_offset)
    if first >= end:
        return []
    part = row.removed >> (first - row.base_offset) & bits.span(0, end - first)
    digits = format(part, f"0{end - first}b")[::-1]
    return [(first + run.start(), first + run.end()) for run in pattern.finditer(digits)]


def rows_between(r: Reader, topic_id: int, partition: int, first: int, end: int) -> Iterator[IndexRow]:
    """Yield the rows of the offsets from ``first`` up to ``end``, which lie within the partition.

    Raises:
        DamagedRowError: a row is damaged or missing. No row behind it is yielded.
    """
    if first >= end:
        return
    expected = first
    for row in partitions.index_scan(r, topic_id, partition, first):
        if row.base_offset > expected:
            break
        yield row
        expected = row.next_offset
        if expected >= end:
            return
    raise partitions.missing_batch(r, topic_id, partition, expected)


def as_hole(row: IndexRow) -> IndexRow:
    """Return a row without its records."""
    return replace(row, log_index=0, position=0, length=0, check=0, removed=0)


def replace_rows(
    w: Writer, state: PartitionState, changes: Sequence[tuple[IndexRow, IndexRow]], log_index: int
) -> PartitionState:
    """Replace rows of one partition, and return its state. No stored index row is read.

    Call ``references.add`` for the new rows first: an old one may lie in the same entry.

    Args:
        changes: each row as it is and as it is to be, by ascending offset.
        log_index: of the entry that is being applied.
    """
    old_rows = [old for old, _ in changes]
    new_rows = _merge_holes([replace(new, changed_at=log_index) for _, new in changes])
    for old in old_rows:
        w.delete(Table.INDEX, partitions.row_key(old))
        if not old.is_hole:
            waste.add(w, old.log_index, old.length)
    partitions.release(w, old_rows)
    digest = state.rewrites.digest
    for new in new_rows:
        key, value = partitions.row_key(new), partitions.encode_row(new)
        w.put(Table.INDEX, key, value)
        digest = xxhash.xxh3_128_digest(digest + key + value)
    removed = sum(new.removed_count - old.removed_count for old, new in changes)
    below = max([state.rewrites.removed_below, *(new.next_offset for new in new_rows if new.removed_count)])
    after = replace(
        state,
        bytes=state.bytes + sum(new.length - old.length for old, new in changes),
        rewrites=Rewrites(log_index, state.rewrites.removed + removed, below, digest),
    )
    partitions.write_state(w, old_rows[0].topic_id, old_rows[0].partition, after)
    return after


def _merge_holes(rows: list[IndexRow]) -> list[IndexRow]:
    """Merge adjacent holes. A hole has the times and the log index of its last batch, so these still rise."""
    merged = rows[:1]
    for row in rows[1:]:
        last = merged[-1]
        adjacent = last.is_hole and row.is_hole and last.next_offset == row.base_offset
        if adjacent and last.count + row.count <= _MAX_HOLE:
            merged[-1] = replace(
                row,
                base_offset=last.base_offset,
                count=last.count + row.count,
                min_timestamp_us=min(last.min_timestamp_us, row.min_timestamp_us),
                max_timestamp_us=max(last.max_timestamp_us, row.max_timestamp_us),
                digest_before=last.digest_before,
            )
        else:
            merged.append(row)
    return merged


def contradicts(r: Reader, row: IndexRow) -> bool:
    """Tell whether the index is intact at a row's offset, and holds something else there."""
    try:
        found = partitions.index_at(r, row.topic_id, row.partition, row.base_offset)
    except DamagedRowError:
        return False
    return found is not None and found != row


def is_current(r: Reader, key: bytes, value: bytes, *, applied_here: int, applied_there: int) -> bool:
    """Tell whether another replica's index row is the row that this replica has to have.

    It is if the other replica has applied every rewrite of the partition that this one has, and this one
    has applied the last change of the row.
    """
    row = partitions.decode_row(key, value)
    if row is None:
        return True  # This row does not describe a batch, so no rewrite has changed it.
    if row.changed_at > applied_here:
        return False
    try:
        state = partitions.read_state(r, row.topic_id, row.partition)
    except DamagedRowError:
        return applied_there >= applied_here
    return state is None or applied_there >= state.rewrites.changed_at
