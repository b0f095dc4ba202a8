"""Reads from a broker's store the records that a promoted standby, or another version of the log, lacks."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast.cluster.configuration import Parent
from holdfast.cluster.delivery.dead_letters.record_format import column
from holdfast.cluster.log_cursor import read_decoded
from holdfast.cluster.promotion import read_successor, shared_index
from holdfast.cluster.recovery import apply_rest
from holdfast.errors import FailedPreconditionError
from holdfast.storage import (
    delayed,
    erasures,
    incarnation,
    journal,
    partitions,
    rewrites,
    topics,
    views,
)
from holdfast.storage.batch_rows import ChunkRow, IndexRow
from holdfast.storage.port import ChunkSource, Writer
from holdfast.storage.topics import TopicRow
from holdfast.v1 import erasures_pb2, log_pb2, records_pb2


class LostRecords:
    """Reads through a transaction that the caller must not commit.

    Args:
        chunks: loads the lost records that the old site has archived.

    Attributes:
        other_id: the broker that lacks the records.
        parent: the promotion that has fenced this broker; None if it has met another version instead.
        shared_index: the other broker has the log up to here.
        last_index: this broker's log ends here.

    Raises:
        FailedPreconditionError: the broker is not fenced, and has met no other version of its log.
    """

    def __init__(self, w: Writer, node_id: str, chunks: ChunkSource | None = None) -> None:
        successor = read_successor(w)
        self.parent = Parent.from_proto(successor.parents[0]) if successor.fenced else None
        if self.parent is not None:
            self.other_id, self.shared_index = self.parent.node_id, shared_index(w, self.parent)
        elif (other := incarnation.read_other_version(w)) is not None:
            self.other_id, self.shared_index = other.node_id, other.shared_index
        else:
            raise FailedPreconditionError(
                f"{node_id} is not fenced, and has met no other version of its log, so it does not know what "
                "the cluster lacks. After a promotion or a start from snapshots, run it where it reaches the "
                "cluster, until its log names this command. If its log says `another history`, run "
                "`holdfast recover` on it, start it, and save its records with `holdfast export`"
            )
        self._w, self._reader = w, views.with_chunks(w, chunks)
        self.last_index = journal.read_meta(w).last_index
        # Apply the uncommitted entries too. The leader may have acknowledged them to producers before this
        # broker learned that they were committed.
        apply_rest(w)

    def appended(self, topic: TopicRow) -> Iterator[records_pb2.Record]:
        """Yield a topic's lost records by partition and offset, without erased and compacted ones."""
        for _, number, state in list(partitions.scan_states(self._w, topic.id)):
            offset = partitions.offset_after(self._reader, topic.id, number, state, self.shared_index)
            for row in rewrites.rows_between(self._reader, topic.id, number, offset, state.next_offset):
                if not row.is_hole:
                    yield from self._records_of(row)

    def _records_of(self, row: IndexRow) -> Iterator[records_pb2.Record]:
        batch = read_decoded(self._reader, row)
        for at in range(row.count):
            if not row.is_removed(row.base_offset + at):
                record = column(batch, at)
                yield records_pb2.Record(
                    key=record.key,
                    value=record.value,
                    timestamp_us=record.timestamp_us,
                    headers=[records_pb2.Header(name=name, value=value) for name, value in record.headers],
                    partition=row.partition,
                    offset=row.base_offset + at,
                    append_time_us=row.append_time_us,
                )

    def describe(self, chunk: ChunkRow) -> str:
        """Name a chunk's offsets, and say if the other broker got some of its records."""
        topic = topics.read(self._w, chunk.topic_id)
        offsets = chunk.describe(topic.name if topic else "")
        if chunk.first_appended_at > self.shared_index:
            return offsets
        return f"{offsets} ({self.other_id} got the first part of these)"

    def erased_topics(self) -> list[str]:
        """Return the topics and patterns of the erases whose end the other broker never got."""
        return sorted({name for each in self._lost_erasures() for name in (*each.topics, *each.patterns)})

    def withdrawn_topics(self) -> list[str]:
        """Return the first topic of each withdrawal whose end the other broker never got."""
        return sorted({topic.name for each in self._lost_erasures() for topic in each.withdrawal.topics[:1]})

    def _lost_erasures(self) -> Iterator[erasures_pb2.Erasure]:
        for number, definition in erasures.scan_definitions(self._w):
            progress = log_pb2.ErasureProgress.FromString(erasures.read_progress(self._w, number) or b"")
            if not 0 < progress.finished_at <= self.shared_index:
                yield erasures_pb2.Erasure.FromString(definition)

    def waiting(self, topic: TopicRow) -> Iterator[delayed.DelayedRow]:
        """Yield a topic's delayed records that the standby had not applied; all if there is no standby."""
        known = 0 if self.parent is None else self.parent.last_delayed
        return (row for row in delayed.scan(self._w, topic.id) if row.number > known)
