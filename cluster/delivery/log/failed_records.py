"""Sums up the retry rows of one flow for reports, in columns that answer without a loop over the records.

The store caches the columns (``storage/retry_cache.py``), so a report reads only the rows that have changed.
A record takes about 50 bytes.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from copy import copy
from itertools import compress
from operator import not_
from typing import NamedTuple

from holdfast.cluster.delivery.log.stuck_times import held_mark_from, late_from, stuck_from
from holdfast.cluster.state.retry_view import is_removed
from holdfast.storage import retries
from holdfast.storage.bits import CHUNK_BITS
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Reader
from holdfast.storage.retries import NEVER_US, RetryHead, RetryRow, State

_PARKED = (State.PARKED, State.PARKED_FOR_GOOD)


class OffsetSet:
    """Holds offsets as bits, in the same chunks as a flow's settled records."""

    __slots__ = ("_size", "chunks")

    def __init__(self) -> None:
        self.chunks: dict[int, int] = {}
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __contains__(self, offset: int) -> bool:
        chunk, bit = divmod(offset, CHUNK_BITS)
        return bool(self.chunks.get(chunk, 0) >> bit & 1)

    def __copy__(self) -> OffsetSet:
        twin = OffsetSet()
        twin.chunks, twin._size = self.chunks.copy(), self._size
        return twin

    def add(self, offset: int) -> None:
        """Add an offset that the set does not hold."""
        chunk, bit = divmod(offset, CHUNK_BITS)
        self.chunks[chunk] = self.chunks.get(chunk, 0) | 1 << bit
        self._size += 1

    def discard(self, offset: int) -> None:
        if self._size and offset in self:
            chunk, bit = divmod(offset, CHUNK_BITS)
            if left := self.chunks.pop(chunk) ^ 1 << bit:
                self.chunks[chunk] = left
            self._size -= 1


class _Times:
    """Holds one time for each record, in the order of the offsets. A sorted copy makes counting quick."""

    __slots__ = ("_ascending", "by_record")

    def __init__(self) -> None:
        self.by_record, self._ascending = array("q"), array("q")

    def __copy__(self) -> _Times:
        twin = _Times()
        twin.by_record, twin._ascending = self.by_record[:], self._ascending[:]
        return twin

    @property
    def earliest(self) -> int:
        return self._ascending[0] if self._ascending else 0

    def insert(self, index: int, time_us: int) -> None:
        self.by_record.insert(index, time_us)
        if time_us != NEVER_US:
            insort(self._ascending, time_us)

    def delete(self, index: int) -> None:
        if (time_us := self.by_record.pop(index)) != NEVER_US:
            del self._ascending[bisect_right(self._ascending, time_us) - 1]

    def count_reached(self, now_us: int) -> int:
        return bisect_right(self._ascending, now_us)

    def reached(self, now_us: int) -> Iterator[bool]:
        """Tell for each record whether its time has come. Yield nothing if that is true of none."""
        return map(now_us.__ge__, self.by_record if self.count_reached(now_us) else ())


class Failed(NamedTuple):
    """Describes a failed record at one moment, as if no member had begun it and its group were not paused."""

    first_failed_us: int
    is_stuck: bool
    is_waiting: bool  # Its handler has postponed it, and that wait is not over.


class FailedRecords:
    """Holds the records of a flow that wait for another attempt or are parked. Threads share it unchanged.

    Attributes:
        offsets: all these records, ascending.
        parked_offsets, postponed_offsets: the parked ones, and those whose handler asked for the wait.
        for_good_offsets: those that stay parked until somebody restores them.
    """

    def __init__(self) -> None:
        self.offsets = array("q")
        self.parked_offsets, self.postponed_offsets = OffsetSet(), OffsetSet()
        self.for_good_offsets, self._suspects = OffsetSet(), OffsetSet()
        self._first_failed, self._stuck_from = _Times(), _Times()
        #: Only postponed records have a time here: the end of the wait that counts as planned.
        self._late_from = _Times()

    def __len__(self) -> int:
        return len(self.offsets)

    def __contains__(self, offset: int) -> bool:
        return self._index(offset) is not None

    def __copy__(self) -> FailedRecords:
        twin = FailedRecords()
        vars(twin).update({name: copy(column) for name, column in vars(self).items()})
        return twin

    @property
    def parked(self) -> int:
        return len(self.parked_offsets)

    @property
    def postponed(self) -> int:
        return len(self.postponed_offsets)

    @property
    def for_good(self) -> int:
        return len(self.for_good_offsets)

    @property
    def suspects(self) -> int:
        return len(self._suspects)

    @property
    def earliest_us(self) -> int:
        """Return the earliest first failure, or 0 if there is no record."""
        return self._first_failed.earliest

    def get(self, offset: int, now_us: int) -> Failed | None:
        """Describe one record, or return None if it has not failed."""
        if (index := self._index(offset)) is None:
            return None
        is_waiting = now_us < self._late_from.by_record[index] and offset in self.postponed_offsets
        is_stuck = now_us >= self._stuck_from.by_record[index]
        return Failed(self._first_failed.by_record[index], is_stuck, is_waiting)

    def count_stuck(self, now_us: int) -> int:
        """Count the records that ``get`` calls stuck."""
        return self._stuck_from.count_reached(now_us)

    def late(self, now_us: int) -> Iterator[int]:
        """Yield, ascending, the postponed records that ``get`` no longer calls waiting."""
        return compress(self.offsets, self._late_from.reached(now_us))

    def by_age(self, stuck_at_us: int | None = None) -> list[tuple[int, int]]:
        """List the first failure and the offset of each record, or of each stuck one, the oldest first."""
        records = zip(self._first_failed.by_record, self.offsets, strict=True)
        return sorted(
            records if stuck_at_us is None else compress(records, self._stuck_from.reached(stuck_at_us))
        )

    def unplanned_by_age(self, now_us: int) -> list[tuple[int, int]]:
        """List what ``by_age`` lists, but leave out the records that wait as their handlers have asked."""
        are_waiting = map(range(now_us + 1, NEVER_US).__contains__, self._late_from.by_record)
        records = zip(self._first_failed.by_record, self.offsets, strict=True)
        return sorted(compress(records, map(not_, are_waiting)))

    def _index(self, offset: int) -> int | None:
        index = bisect_left(self.offsets, offset)
        return index if index < len(self.offsets) and self.offsets[index] == offset else None

    def _add(self, offset: int, row: RetryHead | RetryRow, stuck_us: int) -> None:
        index = bisect_left(self.offsets, offset)
        self.offsets.insert(index, offset)
        self._first_failed.insert(index, row.first_failed_us)
        self._stuck_from.insert(index, stuck_us)
        self._late_from.insert(index, min(stuck_us, late_from(row)) if row.is_postponed else NEVER_US)
        if row.is_postponed:
            self.postponed_offsets.add(offset)
        if row.state in _PARKED:
            self.parked_offsets.add(offset)
        elif row.state == State.SUSPECT:
            self._suspects.add(offset)
        if row.due_us == NEVER_US:
            self.for_good_offsets.add(offset)

    def _discard(self, offset: int) -> None:
        if (index := self._index(offset)) is not None:
            del self.offsets[index]
            for times in (self._first_failed, self._stuck_from, self._late_from):
                times.delete(index)
            for kind in (self.parked_offsets, self.postponed_offsets, self.for_good_offsets, self._suspects):
                kind.discard(offset)


NO_FAILED_RECORDS = FailedRecords()


class FlowRetries(NamedTuple):
    """Names the retry rows of a flow that count, and reads them.

    Attributes:
        first: rows below this offset are stale; they are deleted a few at a time.
        has_limit: the group's retry policy limits the attempts.
    """

    flow: bytes
    key: tuple[int, int]
    state: PartitionState
    first: int
    has_limit: bool

    def read(self, reader: Reader) -> tuple[FailedRecords, int]:
        """Return the failed records in the reader's snapshot, and the number of rows that this has read.

        Raises:
            DamagedRowError: a row that is needed is damaged.
        """
        failed, changed = self._cached(reader) or (None, set())
        if failed is None:
            heads = list(retries.scan_heads(reader, self.flow, self.first))
            failed, looked = FailedRecords(), len(heads)
            for offset, head in heads:
                # Only the errors tell whether an inbox has postponed a record.
                row = retries.read(reader, self.flow, offset) if head.is_postponed else head
                self._take(reader, failed, offset, row)
        elif looked := len(changed):
            failed = copy(failed)
            for offset in changed:
                failed._discard(offset)
                if offset >= self.first:
                    self._take(reader, failed, offset, retries.read(reader, self.flow, offset))
        if reader.retry_mark is not None:
            reader.retry_mark.put(self.flow, _Cached(self, failed))
        return failed, looked

    def _cached(self, reader: Reader) -> tuple[FailedRecords, set[int]] | None:
        """Return the cached records and the offsets to read again, or None if all rows must be read."""
        derived = None if reader.retry_mark is None else reader.retry_mark.get(self.flow)
        if derived is None or not isinstance(derived.value, _Cached):
            return None
        was, failed = derived.value
        is_rewritten = was.state.rewrites.changed_at != self.state.rewrites.changed_at
        if is_rewritten or was.has_limit != self.has_limit or was.first > self.first:
            return None
        return failed, derived.changed.union(failed.offsets[: bisect_left(failed.offsets, self.first)])

    def _take(
        self, reader: Reader, failed: FailedRecords, offset: int, row: RetryHead | RetryRow | None
    ) -> None:
        if row is None or is_removed(reader, (*self.key, offset), self.state):
            return
        stuck_us = stuck_from(row, has_limit=self.has_limit)
        if row.is_postponed and isinstance(row, RetryRow):
            stuck_us = min(stuck_us, held_mark_from(row))
        failed._add(offset, row, stuck_us)


class _Cached(NamedTuple):
    source: FlowRetries
    failed: FailedRecords
