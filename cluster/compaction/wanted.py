"""Finds the index rows that point into a log entry, by reading the entry's operations."""

from __future__ import annotations

from collections.abc import Iterator

from google.protobuf.message import Message

from holdfast.cluster.commands import decode_entry
from holdfast.cluster.log_cursor import ROW_WORK, work_of_bytes
from holdfast.cluster.names import AUDIT_TOPIC
from holdfast.storage import journal, partitions, references, topics, views
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2

#: Finding a batch by a binary search costs this many units of work.
_SEARCH_WORK = 10 * ROW_WORK

#: This holds a topic id, a partition and a batch's offset. An offset of None stands for all batches that the
#: entry appended to the partition.
_Place = tuple[int, int, int | None]


class WantedBatches:
    """Collects the wanted batches of one entry, a partition at a time and over several snapshots.

    Attributes:
        size: the length of the entry.
        expected: the number of wanted batches when the search began. That number can only fall.
        rows: the batches that were found so far.
    """

    def __init__(self, index: int) -> None:
        self.index = index
        self.size = self.expected = 0
        self.rows: list[IndexRow] = []
        #: This set prevents duplicates: an entry can append and rewrite in one partition, or name a batch in
        #: two operations.
        self._positions: set[int] = set()
        self._places: list[_Place] | None = None

    @property
    def done(self) -> bool:
        """Tell whether the search has ended."""
        return self._places is not None and (not self._places or len(self.rows) == self.expected)

    def advance(self, reader: Reader) -> int:
        """Read the entry, or search one more of its partitions, and return the work.

        Raises:
            DamagedRowError: a row or the entry is damaged on this node; the next call begins with it.
        """
        if self._places is None:
            return self._read_entry(reader)
        found = list(self._rows_at(views.raising_outline(reader), *self._places[-1]))
        for row in found:
            if row.log_index == self.index and row.position not in self._positions:
                self._positions.add(row.position)
                self.rows.append(row)
        self._places.pop()
        return _SEARCH_WORK + ROW_WORK * len(found)

    def _read_entry(self, reader: Reader) -> int:
        self.expected = references.read(reader, self.index).batches
        if not self.expected:
            self._places = []
            return ROW_WORK
        command = journal.expect(reader, self.index).command
        _, ops = decode_entry(command)
        self.size = len(command)
        self._places = list(dict.fromkeys(place for each in ops for place in _places_in(reader, each.op)))
        return ROW_WORK * len(ops) + work_of_bytes(self.size)

    def _rows_at(
        self, reader: Reader, topic_id: int, partition: int, offset: int | None
    ) -> Iterator[IndexRow]:
        state = partitions.read_state(reader, topic_id, partition)
        if state is None:
            return
        if offset is not None:
            if (row := partitions.index_at(reader, topic_id, partition, offset)) is not None:
                yield row
            return
        local = partitions.local_start(reader, topic_id, partition, state)
        first = partitions.offset_after(reader, topic_id, partition, state, self.index - 1)
        for row in partitions.index_scan(reader, topic_id, partition, max(first, local)):
            if row.appended_at != self.index:
                return
            yield row


def _places_in(reader: Reader, message: Message) -> Iterator[_Place]:
    """Yield the places of the batches that an operation carries, however deep in it they are named."""
    if isinstance(message, log_pb2.AppendOp):
        yield from ((message.topic_id, batch.partition, None) for batch in message.batches)
        return
    if isinstance(message, log_pb2.BatchRewrite):
        if message.length and (old := partitions.decode_row(message.old_key, message.old_row)) is not None:
            yield old.topic_id, old.partition, old.base_offset
        return
    if isinstance(message, log_pb2.AuditedOp) and (audit := topics.find(reader, AUDIT_TOPIC)) is not None:
        yield audit.id, 0, None
    for field, value in message.ListFields():
        if field.message_type is not None and not field.message_type.GetOptions().map_entry:
            for inner in (value,) if isinstance(value, Message) else value:
                yield from _places_in(reader, inner)
