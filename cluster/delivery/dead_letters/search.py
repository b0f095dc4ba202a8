"""Searches a partition for copies of one record, in steps that are short enough for an event loop.

Dead letters and redriven records keep the time of their record, so the index rules out most batches unread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from holdfast.cluster.delivery.dead_letters.record_format import Plain, column
from holdfast.records import decode_batch
from holdfast.storage import partitions
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader

#: The work of one step, in index rows. A record, or a KiB, that is decoded counts as ``_DECODED`` rows.
_STEP = 2_000
_DECODED = 10


class Hit(NamedTuple):
    """Holds a record that a search found, and its place."""

    partition: int
    offset: int
    append_time_us: int
    record: Plain


class Search:
    """Finds records with headers among those that a partition has when the first step is made.

    Args:
        since_us: records that were appended earlier are left out.
        timestamp_us: of the records that are wanted; None: not known.

    Attributes:
        done: the search has reached its end.
    """

    def __init__(
        self,
        topic_id: int,
        partition: int,
        matches: Callable[[Plain], bool],
        *,
        since_us: int,
        timestamp_us: int | None,
    ) -> None:
        self.hits: list[Hit] = []
        self.done = False
        self._key = topic_id, partition
        self._matches = matches
        self._since_us = since_us
        self._timestamp_us = timestamp_us
        self._next = 0
        self._end: int | None = None

    def step(self, reader: Reader) -> None:
        """Search the next batches.

        Raises:
            DamagedRowError: a batch is damaged on this node; the next step begins with it.
        """
        if self._end is None:
            state = partitions.read_state(reader, *self._key)
            self._next = partitions.offset_at_time(reader, *self._key, self._since_us, "append")
            self._end = 0 if state is None else state.next_offset
        work, wanted = 0, self._timestamp_us
        for row in partitions.index_scan(reader, *self._key, self._next):
            if row.base_offset >= self._end:
                break
            if work >= _STEP:
                return
            work += 1
            if not row.is_hole and (wanted is None or row.min_timestamp_us <= wanted <= row.max_timestamp_us):
                work += _DECODED * max(row.count, row.length >> 10)
                self._search_batch(reader, row)
            self._next = row.next_offset
        self.done = True

    def _search_batch(self, reader: Reader, row: IndexRow) -> None:
        batch = decode_batch(partitions.read_batch(reader, row))
        if not batch.has_headers:
            return
        for at, timestamp_us in enumerate(batch.timestamps_us):
            if self._timestamp_us in (None, timestamp_us) and self._matches(record := column(batch, at)):
                self.hits.append(Hit(self._key[1], row.base_offset + at, row.append_time_us, record))
