"""Scans a partition's log in steps that are short enough for an event loop, each in its own snapshot."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from holdfast.records import DecodedBatch, decode_batch
from holdfast.storage import partitions, rewrites
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader

#: One step does as much work as looking up this many records by their keys. That takes a few milliseconds.
STEP_WORK = 8_000
#: The work of handling an index row, and of passing over a row that is not wanted.
ROW_WORK, _UNWANTED_ROW_WORK = 20, 4
#: Reading this many bytes of a batch costs as much as looking up one record.
_BYTES_PER_RECORD = 256


class LogCursor:
    """Moves forward through a partition, from ``offset`` up to ``end``, which the partition has reached.

    One loop over ``rows`` or ``batches`` is one step. The cursor moves past a row when the loop asks for the
    next one. After an error or a ``break``, the next step therefore begins with the same row.

    Attributes:
        offset: the first offset that was not scanned. Set it between steps to scan rows again.
    """

    def __init__(self, topic_id: int, partition: int, offset: int, end: int) -> None:
        self.offset = offset
        self._key = topic_id, partition
        self._end = end
        self._work_left = 0

    @property
    def done(self) -> bool:
        """Tell whether the cursor has reached its end."""
        return self.offset >= self._end

    def rows(self, reader: Reader, wanted: Callable[[IndexRow], bool] = lambda _: True) -> Iterator[IndexRow]:
        """Yield the wanted index rows of one step, holes included. Rows are whole, also at both ends.

        The cursor passes over offsets that retention or the topic's deletion has removed.

        Raises:
            DamagedRowError: a row is damaged or missing on this node; make the next step after its repair.
            NotLoadedError: the next row is archived; make the next step when its chunk is in the cache.
        """
        state = partitions.read_state(reader, *self._key)
        self.offset = max(self.offset, self._end if state is None else state.start_offset)
        self._work_left = STEP_WORK
        for row in rewrites.rows_between(reader, *self._key, self.offset, self._end):
            if wanted(row):
                self.spend(ROW_WORK)
                yield row
            else:
                self.spend(_UNWANTED_ROW_WORK)
            self.offset = row.next_offset
            if self._work_left <= 0:
                return

    def batches(
        self, reader: Reader, wanted: Callable[[IndexRow], bool] = lambda _: True
    ) -> Iterator[tuple[IndexRow, DecodedBatch]]:
        """Do what ``rows`` does, but leave holes out, and yield each row with its verified batch."""
        for row in self.rows(reader, lambda row: not row.is_hole and wanted(row)):
            self.spend(work_of_batch(row))
            yield row, read_decoded(reader, row)

    def spend(self, work: int) -> None:
        """Count the caller's own work against this step."""
        self._work_left -= work

    def end_step(self) -> None:
        """End this step behind the current row."""
        self._work_left = 0


def read_decoded(reader: Reader, row: IndexRow) -> DecodedBatch:
    """Read, verify and decode the batch of a row that is no hole. Its removed records are blank."""
    return decode_batch(partitions.read_batch(reader, row, verify=True))


def work_of_batch(row: IndexRow) -> int:
    """Return the work of reading and decoding a row's batch, or of encoding it."""
    return 2 * ROW_WORK + row.count + work_of_bytes(row.length)


def work_of_bytes(length: int) -> int:
    """Return the work of reading and checking bytes."""
    return length // _BYTES_PER_RECORD
