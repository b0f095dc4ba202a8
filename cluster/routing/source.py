"""Reads the sources of routes, so that routes at the same place share each read and each decoded batch."""

from __future__ import annotations

from collections.abc import Hashable, Sequence

from holdfast.cluster.delivery.dead_letters.copies import find_copies
from holdfast.common.redrives import may_have_copies
from holdfast.conditions import Subject
from holdfast.records import decode_batch
from holdfast.storage import partitions
from holdfast.storage.partitions import IndexRow
from holdfast.storage.port import Reader

#: A topic's id and a partition.
Key = tuple[int, int]

_CACHE_BYTES = 16 << 20
#: The memory that a decoded record takes beside its value.
_RECORD_OVERHEAD = 300


class SourceBatch:
    """Holds a decoded batch, and what conditions have worked out about its records."""

    def __init__(self, topic: str, row: IndexRow, data: bytes) -> None:
        self.topic = topic
        self.row = row
        self.columns = decode_batch(data)
        self.size = sum(map(len, self.columns.values)) + _RECORD_OVERHEAD * row.count
        #: The indexes of the redriven copies whose originals compaction may have removed.
        self.compacted: set[int] = set()
        self._subjects: list[Subject | None] = [None] * row.count
        self._header_values: dict[frozenset[str], Sequence[Hashable]] = {}

    def subject(self, index: int) -> Subject:
        """Return a record as conditions see it. All routes share it, so its JSON is parsed once."""
        found = self._subjects[index]
        if found is None:
            columns = self.columns
            found = self._subjects[index] = Subject(
                self.topic,
                columns.keys[index],
                columns.values[index],
                columns.headers[index],
                columns.timestamps_us[index],
            )
        return found

    def header_values(self, names: frozenset[str]) -> Sequence[Hashable]:
        """Return for each record its headers of these names. Records with equal ones get equal items."""
        found = self._header_values.get(names)
        if found is None:
            # Records with the same headers share one object, so each different set is looked at once.
            headers = self.columns.headers
            distinct = dict(zip(map(id, headers), headers, strict=True))
            named = {at: repr([pair for pair in pairs if pair[0] in names]) for at, pairs in distinct.items()}
            found = self._header_values[names] = list(map(named.__getitem__, map(id, headers)))
        return found


class Sources:
    """Caches decoded batches up to a size, and index rows for the length of one snapshot."""

    def __init__(self) -> None:
        self._batches: dict[tuple[int, int, int], SourceBatch] = {}
        self._bytes = 0
        self._heads: dict[tuple[Key, int], IndexRow | int] = {}

    def clear(self) -> None:
        """Free the cache."""
        self._batches.clear()
        self._heads.clear()
        self._bytes = 0

    def begin(self) -> None:
        """Forget what an earlier snapshot said about the ends of partitions."""
        self._heads.clear()

    def head(self, reader: Reader, key: Key, offset: int) -> IndexRow | int:
        """Return the row of the batch that has an offset, or else the nearest offset that may still come.

        That offset is higher than the given one if retention has removed records.

        Raises:
            DamagedRowError: the index is damaged.
        """
        found = self._heads.get((key, offset))
        if found is None:
            state = partitions.read_state(reader, *key)
            if state is None or not state.start_offset <= offset < state.next_offset:
                found = offset if state is None else max(offset, state.start_offset)
            elif (found := partitions.index_at(reader, *key, offset)) is None:
                raise partitions.missing_batch(reader, *key, offset)
            self._heads[key, offset] = found
        return found

    def batch(self, reader: Reader, topic: str, row: IndexRow) -> SourceBatch:
        """Return a decoded batch. One that is larger than the cache is kept alone.

        Raises:
            DamagedRowError: it is damaged.
        """
        place = row.topic_id, row.partition, row.base_offset
        found = self._batches.get(place)
        if found is not None and found.row.changed_at != row.changed_at:
            self._bytes -= self._batches.pop(place).size
            found = None
        if found is None:
            found = SourceBatch(topic, row, partitions.read_batch(reader, row, verify=True))
            if may_have_copies(found.columns):
                copies = find_copies(
                    reader, topic, row, found.columns, range(row.base_offset, row.next_offset)
                )
                found.compacted = {copy.offset - row.base_offset for copy in copies if copy.compacted}
            self._bytes += found.size
            while self._batches and self._bytes > _CACHE_BYTES:
                self._bytes -= self._batches.pop(next(iter(self._batches))).size
            self._batches[place] = found
        return found
