"""Finds the records that a running withdrawal lists, and the later copies of those records."""

from __future__ import annotations

from holdfast.cluster.erasure.copies import CopyPaths
from holdfast.cluster.erasure.scope import describe
from holdfast.common.copies import CopyRule
from holdfast.common.places import PlaceById
from holdfast.common.withdrawals import fingerprint
from holdfast.records import DecodedBatch
from holdfast.storage import bits, topics, withdrawn
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2


class ListedRecords:
    """Reads the list of one withdrawal for one step, during which the list does not change."""

    def __init__(self, number: int, progress: log_pb2.ErasureProgress) -> None:
        self._number, self._topic_ids = number, progress.topic_ids
        self._rule: CopyRule | None = None

    def next_offset(self, reader: Reader, topic_id: int, partition: int, offset: int) -> int | None:
        """Return the first listed offset from ``offset`` on, or None if there is none."""
        run = next(withdrawn.ranges_from(reader, self._number, topic_id, partition, offset), None)
        return None if run is None else run.start

    def offsets_in(self, reader: Reader, row: IndexRow) -> list[int]:
        """Return the listed offsets of a batch."""
        found: list[int] = []
        for run in withdrawn.ranges_from(reader, self._number, row.topic_id, row.partition, row.base_offset):
            if run.start >= row.next_offset:
                break
            found += range(run.start, min(run.stop, row.next_offset))
        return found

    def copies_in(self, reader: Reader, topic: str, row: IndexRow, batch: DecodedBatch) -> list[int]:
        """Return the offsets of a batch's records that are copies of listed records.

        It is not enough that an original is gone, because retention or an erase may have removed a good one.
        """
        if not batch.has_headers:
            return []
        if self._rule is None:
            # Leave out deleted topics, because headers may now name the records of a new topic of that name.
            covered = [found for each in self._topic_ids if (found := topics.read(reader, each)) is not None]
            self._rule = CopyRule(describe(reader, covered, CopyPaths(reader)))
        return [
            row.base_offset + at
            for at, headers in enumerate(batch.headers)
            if any(
                self._is_listed(reader, original) and self._resembles(reader, original, batch, at)
                for original in self._rule.originals(topic, headers, row.append_time_us)
            )
        ]

    def _is_listed(self, reader: Reader, place: PlaceById) -> bool:
        topic_id, partition, offset = place
        chunk, bit = divmod(offset, bits.CHUNK_BITS)
        return bool(withdrawn.read(reader, self._number, topic_id, partition, chunk) >> bit & 1)

    def _resembles(self, reader: Reader, original: PlaceById, batch: DecodedBatch, at: int) -> bool:
        """Tell whether a record has the timestamp and the value of the listed record that it names."""
        known = withdrawn.read_fingerprint(reader, self._number, *original)
        # If something else has removed the original first, the headers are the only evidence that is left.
        return known is None or known == fingerprint_in(batch, at)


def fingerprint_in(batch: DecodedBatch, at: int) -> int:
    """Return the fingerprint of the record at index ``at`` of a batch."""
    return fingerprint(batch.timestamps_us[at], batch.values[at], batch.headers[at])
