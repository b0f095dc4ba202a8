"""Brings cold rows into memory. These functions wait for the disk, so threads call them."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice

from holdfast.storage import journal, partitions, views
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.cold import ColdRead, Need
from holdfast.storage.index_columns import IndexColumns
from holdfast.storage.port import WHOLE, Place, Reader, Table

#: A load looks about this many index rows ahead of its reader.
_ROWS_AHEAD = 2_048
_FIRST_ROWS = 16
_NO_END = (1 << 64) - 1


def load_ahead(r: Reader, cold: ColdRead) -> None:
    """Load what a reader lacks, and a bounded amount of what follows it in the partition."""
    r, at = views.waiting_outline(r), (cold.topic_id, cold.partition, cold.base_offset)
    if cold.need is Need.ENTRY:
        r.load(Table.JOURNAL, [(journal.row_key(cold.log_index), 0, WHOLE)])
    elif cold.need is Need.INDEX_ROW:
        r.load(Table.INDEX, [(partitions.key_at(*at), 0, WHOLE)])
        partitions.index_at(r, *at)  # The row may be the last of the previous page.
    elif cold.need is Need.INDEX_SCAN:
        _load_index(r, *at, _ROWS_AHEAD // 4)
    else:
        r.load(Table.JOURNAL, _batches_from(r, *at))


def load_all(r: Reader, table: Table, places: Sequence[Place]) -> None:
    """Load any number of places, in rounds that leave room for other readers of the disk."""
    done = 0
    while done < len(places):
        done += r.load(table, places[done:])


def read_batches(r: Reader, rows: Sequence[IndexRow]) -> Iterator[bytes]:
    """Yield the verified bytes of local batches, and load a cold batch together with the next ones.

    Each load is used before the next begins, so the batches need not fit into memory with their neighbours.

    Raises:
        DamagedRowError: as ``partitions.read_batch``.
    """
    for at, row in enumerate(rows):
        if row.length and not r.is_cached(Table.JOURNAL, *partitions.place_of(row)):
            r.load(Table.JOURNAL, (partitions.place_of(each) for each in rows[at:] if each.length))
        yield partitions.read_batch(r, row, verify=True)


def _load_index(r: Reader, topic_id: int, partition: int, offset: int, rows: int) -> None:
    """Load the next index rows of a partition. A scan reads ahead, and one of keys decodes nothing."""
    start, stop = (partitions.key_at(topic_id, partition, at) for at in (offset, _NO_END))
    deque(islice(r.scan_keys(Table.INDEX, start, stop), rows), maxlen=0)


def _batches_from(r: Reader, topic_id: int, partition: int, offset: int) -> Iterator[Place]:
    """Yield the places of the next batches. A long run is read by column, which is far quicker."""
    done = 0
    while done < _ROWS_AHEAD:
        read_packed = partial(partitions.packed_rows, r, topic_id, partition, offset, _NO_END, done)
        if not (packed := read_packed()) and done:
            _load_index(r, topic_id, partition, offset, done)
            packed = read_packed()
        if packed:
            columns = IndexColumns(packed)
            yield from columns.places()
            offset, done = columns.base_offsets[-1] + columns.counts[-1], done + len(packed)
            continue
        before = done
        for row in islice(partitions.rows_from(r, topic_id, partition, offset), max(done, _FIRST_ROWS)):
            if row.length and row.chunk is None:
                yield partitions.place_of(row)
            offset, done = row.next_offset, done + 1
        if done == before:
            return
