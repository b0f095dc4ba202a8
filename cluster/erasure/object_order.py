"""Goes through the archived chunks of an erasure object by object, and remembers which are searched."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from holdfast.cluster.state.archive_ops import MAX_BATCHES
from holdfast.cluster.state.erase import MAIN_PASS, progress_of_erasure
from holdfast.storage import archive, topics
from holdfast.storage.batch_rows import ChunkRow
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow

#: The leader downloads and holds about this many objects and bytes at a time.
_MAX_OBJECTS, _MAX_BYTES = 16, 16 << 20


class ObjectOrder:
    """Keeps a position for each partition, so its size does not grow with the archive."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._reached: dict[tuple[int, int], int] = {}
        #: For each partition, this is a range of offsets that spans all chunks that could not be searched.
        self._skipped: dict[tuple[int, int], range] = {}

    def upcoming(self, r: Reader) -> list[list[ChunkRow]]:
        """Return the chunks of each of the next few objects."""
        found: list[list[ChunkRow]] = []
        room = _MAX_BYTES
        for rows in islice(self._rest(r), _MAX_OBJECTS):
            found.append(rows)
            room -= sum(chunk.length for chunk in rows)
            if room <= 0:
                break
        return found

    def move_past(self, rows: Iterable[ChunkRow], *, searched: bool) -> None:
        """Move past the first of the upcoming objects."""
        for chunk in rows:
            key = chunk.topic_id, chunk.partition
            self._reached[key] = chunk.next_offset
            if not searched:
                first = self._skipped[key].start if key in self._skipped else chunk.base_offset
                self._skipped[key] = range(first, chunk.next_offset)

    def searched_until(self, topic_id: int, partition: int, offset: int) -> int:
        """Return the first offset from ``offset`` on that still has to be searched."""
        skipped = self._skipped.get((topic_id, partition), range(0))
        return max(
            offset, skipped.start if offset < skipped.stop else self._reached.get((topic_id, partition), 0)
        )

    def _rest(self, r: Reader) -> Iterator[list[ChunkRow]]:
        progress = progress_of_erasure(r, self._number)
        if progress is None or progress.finished_at or progress.pass_number != MAIN_PASS:
            return
        if progress.HasField("withdrawal"):
            return  # Its search goes straight to the few chunks that hold listed records.
        for topic_id in progress.topic_ids:
            is_ahead = topic_id >= progress.cursor.topic_id and archive.totals(r, topic_id).stored
            if is_ahead and (topic := topics.read(r, topic_id)) is not None:
                yield from self._objects_of(r, topic, progress.until_index)

    def _objects_of(self, r: Reader, topic: TopicRow, until_index: int) -> Iterator[list[ChunkRow]]:
        """Yield objects by the age of their records, because a rewritten object has a later number."""

        def first(partition: int, offset: int) -> ChunkRow | None:
            stored = (each for each in archive.chunks_from(r, topic.id, partition, offset) if each.length)
            chunk = next(stored, None)
            return chunk if chunk is not None and chunk.first_appended_at <= until_index else None

        heads = [first(at, self._reached.get((topic.id, at), 0)) for at in range(topic.partitions)]
        while any(heads):
            number = min(filter(None, heads), key=lambda chunk: chunk.first_append_us).object_number
            rows: list[ChunkRow] = []
            for at in range(topic.partitions):
                while (head := heads[at]) and head.object_number == number and len(rows) < MAX_BATCHES:
                    rows.append(head)
                    heads[at] = first(at, head.next_offset)
            yield rows
