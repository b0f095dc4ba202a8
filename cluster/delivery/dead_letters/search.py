"""Searches a partition for copies of one record, in steps that are short enough for an event loop.

Dead letters and redriven records keep the time of their record, so the index rules out most batches unread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from holdfast.cluster.delivery.dead_letters.record_format import Plain, column
from holdfast.cluster.log_cursor import LogCursor
from holdfast.storage import partitions
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader

#: The work of parsing the headers of a record, and of comparing it with the wanted record.
_MATCH_WORK = 40


class Hit(NamedTuple):
    """Holds a record that a search found, with its position, and the time and log index of its append."""

    partition: int
    offset: int
    append_time_us: int
    record: Plain
    appended_at: int


class Search:
    """Finds matching records in the batches with headers that a partition has at the first step.

    Args:
        since_us: records that were appended earlier are left out.
        timestamp_us: the event time of the wanted records, or None if it is not known.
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
        self._key = topic_id, partition
        self._matches = matches
        self._since_us = since_us
        self._timestamp_us = timestamp_us
        self._cursor: LogCursor | None = None

    @property
    def done(self) -> bool:
        """Tell whether the search has reached its end."""
        return self._cursor is not None and self._cursor.done

    def step(self, reader: Reader) -> None:
        """Search the next batches. This raises the errors of ``LogCursor.rows``."""
        if self._cursor is None:
            state = partitions.read_state(reader, *self._key)
            first = partitions.offset_at_time(reader, *self._key, self._since_us, "append")
            self._cursor = LogCursor(*self._key, first, 0 if state is None else state.next_offset)
        for row, batch in self._cursor.batches(reader, self._may_hold_time):
            for at, timestamp_us in enumerate(batch.timestamps_us if batch.has_headers else ()):
                if self._timestamp_us in (None, timestamp_us):
                    self._cursor.spend(_MATCH_WORK)
                    if self._matches(record := column(batch, at)):
                        place = row.partition, row.base_offset + at
                        self.hits.append(Hit(*place, row.append_time_us, record, row.appended_at))

    def _may_hold_time(self, row: IndexRow) -> bool:
        wanted = self._timestamp_us
        return wanted is None or row.min_timestamp_us <= wanted <= row.max_timestamp_us
