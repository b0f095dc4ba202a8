"""Plans which batches move to the archive, and reads them chunk by chunk."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from holdfast.cluster.state.archive_ops import MAX_BATCHES
from holdfast.storage import archive, lineage, partitions, rewrites, views
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.loading import read_batches
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow

#: A batch that is due for the archive waits at most this long for more batches to fill an object. A chunk's
#: append times span at most this long too, because retention keeps a chunk until its last batch expires.
_GATHER_US = 3_600_000_000
#: Topics with more partitions than this get smaller chunks, because a merged replay holds one chunk of every
#: partition in memory.
_WIDE_TOPIC = 16
#: The planner counts each batch as this many bytes larger, to limit the number of tiny batches in an object.
_ROW_BYTES = 100


class Sizes(NamedTuple):
    """Bounds chunks and objects. The last batch of a chunk may exceed the bytes."""

    chunk_bytes: int = 1 << 20
    chunk_batches: int = MAX_BATCHES
    #: The broker reuses only buffers below 16 MiB, so larger objects cost more processor time per byte.
    object_bytes: int = 8 << 20


class Waiting(NamedTuple):
    """Describes the records of a topic that are old enough for the archive, but still local.

    Attributes:
        size: their bytes, estimated from the average size of the topic's local records.
        since_us: when the oldest of them became old enough; 0: no record waits.
    """

    records: int = 0
    size: int = 0
    since_us: int = 0


class _Due(NamedTuple):
    """Holds the offsets of a partition that are old enough, and the append time at their start."""

    time_us: int
    partition: int
    first: int
    end: int


def stays_local(r: Reader, topic: TopicRow) -> str:
    """Return why a topic is not archived although it asks for that, or else an empty text."""
    is_exempt = topic.archive_after_ms and topic.id in lineage.with_dead_letters(r)
    return "it holds dead letters" if is_exempt else ""


def waiting(r: Reader, topic: TopicRow, now_us: int) -> Waiting:
    """Return what waits for the archive in a topic. This costs one binary search for each partition."""
    due = list(_due(r, topic, now_us))
    if not due:
        return Waiting()
    size, offsets = -archive.totals(r, topic.id).size, 0
    for _, number, state in partitions.scan_states(r, topic.id):
        size += state.bytes
        offsets += state.next_offset - partitions.local_start(r, topic.id, number, state)
    records = sum(each.end - each.first for each in due)
    return Waiting(records, size * records // offsets, min(due).time_us + 1_000 * topic.archive_after_ms)


def is_worth_an_object(found: Waiting, topic: TopicRow, now_us: int, sizes: Sizes) -> bool:
    """Tell whether the waiting records fill an object, or have waited long enough for more."""
    patience_us = min(1_000 * topic.archive_after_ms, _GATHER_US)
    return found.size >= sizes.object_bytes or now_us >= found.since_us + patience_us


def _due(r: Reader, topic: TopicRow, now_us: int) -> Iterator[_Due]:
    if not topic.archive_after_ms or stays_local(r, topic):
        return
    r, old_us = views.waiting_outline(r), now_us - 1_000 * topic.archive_after_ms
    for _, number, state in partitions.scan_states(r, topic.id):
        first = partitions.local_start(r, topic.id, number, state)
        row = next(rewrites.rows_between(r, topic.id, number, first, state.next_offset), None)
        if row is not None and (time_us := partitions.appended_by(r, state, row)) <= old_us:
            end = partitions.offset_at_time(r, topic.id, number, old_us + 1, "append")
            yield _Due(time_us, number, first, max(end, row.next_offset))


class ObjectDraft:
    """Chooses the chunks of one object. The oldest go first, because partitions share their log entries."""

    def __init__(self, r: Reader, topic: TopicRow, now_us: int, sizes: Sizes) -> None:
        self._topic_id = topic.id
        self._due = sorted(_due(r, topic, now_us))
        self._room = sizes.object_bytes
        shrink = -(-topic.partitions // _WIDE_TOPIC)
        self._chunk_bytes = sizes.chunk_bytes // shrink
        self._chunk_batches = max(sizes.chunk_batches // shrink, 1)

    def next_chunk(self, r: Reader) -> list[IndexRow]:
        """Return the rows of the next chunk with their verified batches; none when the object is complete.

        Raises:
            DamagedRowError: a row or a batch is damaged on this node; call again after its repair.
        """
        while self._due and self._room > 0:
            rows = self._read(r, self._due[0])
            due = heapq.heappop(self._due)
            if rows:
                last = rows[-1]
                if last.next_offset < due.end:
                    rest = due._replace(time_us=last.append_time_us, first=last.next_offset)
                    heapq.heappush(self._due, rest)
                self._room -= sum(row.length + _ROW_BYTES for row in rows)
                return rows
        return []

    def _read(self, r: Reader, due: _Due) -> list[IndexRow]:
        key = self._topic_id, due.partition
        state = partitions.read_state(r, *key)
        if state is None or partitions.local_start(r, *key, state) > due.first:
            return []
        rows: list[IndexRow] = []
        size = 0
        for row in islice(rewrites.rows_between(r, *key, due.first, due.end), self._chunk_batches):
            if rows and (
                size >= self._chunk_bytes or row.append_time_us > rows[0].append_time_us + _GATHER_US
            ):
                break
            rows.append(row)
            size += row.length
        return [replace(row, data=data) for row, data in zip(rows, read_batches(r, rows), strict=True)]
