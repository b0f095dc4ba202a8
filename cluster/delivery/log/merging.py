"""Reads many partitions in the order of the log: by appending entry, topic id, partition and offset.

The order follows from replicated rows alone, so every broker finds the same one. Between two steps only one
index row of each partition is held.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import NamedTuple

from holdfast.cluster.delivery.log.reading import (
    PartitionRef,
    read_step,
    size_when_read,
    size_with_blanks,
    topic_deleted,
)
from holdfast.cluster.delivery.log.slices import Slice, fetching_within, may_lie_in
from holdfast.cluster.delivery.log.windows import out_of_range
from holdfast.common.time_window import TimeWindow
from holdfast.errors import HoldfastError
from holdfast.storage import partitions, topics
from holdfast.storage.archive import NotLoadedError
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader

_UNLIMITED = 1 << 62
#: Opening a partition counts as reading this many index rows, which keeps a step over many partitions short.
_OPENING_ROWS = 8


@dataclass(slots=True, eq=False)
class Span:
    """Holds the offsets of one partition that are still to be read; ``stop`` is exclusive."""

    ref: PartitionRef
    offset: int
    stop: int


class MergedStep(NamedTuple):
    """Holds the slices of one step in the order of the log, and the spans that the step has moved."""

    slices: list[Slice]
    moved: list[Span]


def log_order(row: IndexRow) -> tuple[int, int, int]:
    """Return the key that orders batches of different partitions."""
    return row.appended_at, row.topic_id, row.partition


def interleaving(slices: Sequence[Slice]) -> list[int]:
    """Return the order of the log among the slices of a step, as ``ReplayResponse.order``."""
    if not any(item.joined for item in slices):
        return []
    batches = [
        (log_order(row), index, row.count if item.joined else item.records)
        for index, item in enumerate(slices)
        for row in item.joined or (item.row,)
    ]
    batches.sort(key=itemgetter(0))
    order: list[int] = []
    for _, index, count in batches:
        if order and order[-2] == index:
            order[-1] += count
        else:
            order += (index, count)
    return order


class MergedLog:
    """Merges spans of partitions, step by step. A call that raises changes nothing.

    Args:
        joins: join the small batches of each partition. Slices are then ordered by their first batches, and
            ``interleaving`` gives the order of all records.
        with_blanks: as in ``read_step``.
    """

    def __init__(self, window: TimeWindow | None, *, joins: bool = False, with_blanks: bool = False) -> None:
        self._joins, self._with_blanks = joins, with_blanks
        self._window = window
        #: After a cold batch, the steps check each batch before they choose it. Warm merges save that time.
        self._is_cold = False
        #: This heap holds the next batch of each span that has batches left.
        self._heads: list[tuple[tuple[int, int, int], IndexRow, Span]] = []

    @property
    def ended(self) -> bool:
        """Tell whether all spans have been read."""
        return not self._heads

    def add(self, reader: Reader, spans: list[Span]) -> None:
        """Add spans of partitions that are not merged yet.

        Raises:
            HoldfastError: as ``step``.
        """
        reader = fetching_within(reader, self._window)
        heads = [(next(_rows(reader, span, span.offset), None), span) for span in spans]
        for row, span in heads:
            if row is not None:
                heapq.heappush(self._heads, (log_order(row), row, span))

    def step(self, reader: Reader, max_bytes: int, max_rows: int) -> MergedStep:
        """Read the next batches, and at least one even if it is larger than ``max_bytes``.

        Raises:
            UnknownTopicError: a topic was deleted.
            OffsetOutOfRangeError: retention has overtaken a span.
            DamagedRowError: a batch or an index row is damaged.
            NotLoadedError: the next batch is cold or archived, and not in memory.
        """
        if not self._is_cold:
            try:
                return self._step(reader, max_bytes, max_rows)
            except NotLoadedError as miss:
                if not miss.is_local:
                    raise
                self._is_cold = True
        return self._step(reader, max_bytes, max_rows)

    def _step(self, reader: Reader, max_bytes: int, max_rows: int) -> MergedStep:
        heads, window = self._heads.copy(), self._window
        reader = fetching_within(reader, window)
        scans: dict[Span, Iterator[IndexRow]] = {}
        stops: dict[Span, int] = {}
        # First the index rows decide how far each span gets in this step. Then each span is read in one call.
        while heads and max_rows > 0:
            _, row, span = heads[0]
            end = row.base_offset + row.count
            try:
                if window is None or may_lie_in(window, row):
                    if self._is_cold and row.length and row.chunk is None:
                        partitions.load_batch(reader, row)
                    max_bytes -= size_with_blanks(row) if self._with_blanks else size_when_read(reader, row)
                    if (max_bytes < 0 or row.is_gap) and stops:
                        break
                if span not in scans:
                    max_rows -= _OPENING_ROWS
                    # An earlier step read this index row. Look it up again, which raises if its chunk is no
                    # longer cached.
                    partitions.index_at(reader, row.topic_id, row.partition, row.base_offset)
                    scans[span] = _rows(reader, span, end)
                following = next(scans[span], None)
            except NotLoadedError:
                if not stops:
                    raise
                break
            max_rows -= 1
            stops[span] = end
            if following is None:
                heapq.heappop(heads)
            else:
                heapq.heapreplace(heads, (log_order(following), following, span))
        stops = {span: min(stop, span.stop) for span, stop in stops.items()}
        slices = [item for span, stop in stops.items() for item in self._read(reader, span, stop)]
        slices.sort(key=lambda item: log_order(item.row))
        self._heads = heads
        for span, stop in stops.items():
            span.offset = stop
        return MergedStep(slices, list(stops))

    def _read(self, reader: Reader, span: Span, stop: int) -> Iterator[Slice]:
        # Check the topic's row, because a deletion removes that row at once but removes the partitions in
        # steps.
        if topics.read(reader, span.ref.topic_id) is None:
            raise topic_deleted(span.ref)
        offset = span.offset
        while offset < stop:
            step = read_step(
                reader,
                span.ref,
                offset,
                stop=stop,
                max_bytes=_UNLIMITED,
                max_records=_UNLIMITED,
                max_rows=_UNLIMITED,
                window=self._window,
                joins=self._joins,
                with_blanks=self._with_blanks,
                stops_at_gap=True,
            )
            if step is None or (step.next_offset == offset and not step.finished):
                raise _missing(reader, span.ref, offset)
            yield from step.slices
            offset = stop if step.finished else step.next_offset


def _rows(reader: Reader, span: Span, offset: int) -> Iterator[IndexRow]:
    """Yield the index rows of a span from an offset on, and raise where one is missing."""
    if offset >= span.stop:
        return
    for row in partitions.index_scan(reader, span.ref.topic_id, span.ref.partition, offset):
        if row.base_offset > offset:
            break
        yield row
        offset = row.base_offset + row.count
        if offset >= span.stop:
            return
    raise _missing(reader, span.ref, offset)


def _missing(reader: Reader, ref: PartitionRef, offset: int) -> HoldfastError:
    """Return the error that says why no batch holds an offset."""
    state = partitions.read_state(reader, ref.topic_id, ref.partition)
    if state is None or topics.read(reader, ref.topic_id) is None:
        return topic_deleted(ref)
    if offset < state.start_offset:
        return out_of_range(ref, offset, state.start_offset, state.next_offset)
    return partitions.missing_batch(reader, ref.topic_id, ref.partition, offset)
