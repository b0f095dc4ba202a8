"""Decides which records of its window a named replay delivers."""

from __future__ import annotations

from holdfast.cluster.delivery.fetching.record_filter import Verdict
from holdfast.cluster.delivery.log.batch_cache import Columns
from holdfast.cluster.delivery.log.slices import may_lie_in
from holdfast.common.time_window import event_window
from holdfast.storage.batch_rows import ChunkRow
from holdfast.storage.partitions import outline_rows
from holdfast.v1.replays_pb2 import ReplayDefinition


class ReplayFilter:
    """Skips records that lie outside the replay's event times.

    Attributes:
        where: the replay's own condition, which ``Skipping`` evaluates together with the group's filter.
    """

    def __init__(self, definition: ReplayDefinition) -> None:
        self.where = definition.where
        self._times = event_window(definition)

    def excludes(self, chunk: ChunkRow) -> bool:
        """Tell whether all events of an archived chunk lie outside the replay's times."""
        return self._times is not None and not may_lie_in(self._times, outline_rows(chunk)[0])

    def judge(self, columns: Columns, first: int, verdicts: bytearray) -> None:
        """Add the replay's verdicts to those of the group, for the records of a batch from ``first`` on."""
        row, end = columns.row, first + len(verdicts)
        part = slice(first - columns.base, end - columns.base)
        times = self._times
        if times and not (times.contains(row.min_timestamp_us) and times.contains(row.max_timestamp_us)):
            for at, time_us in enumerate(columns.batch.timestamps_us[part]):
                if not times.contains(time_us):
                    verdicts[at] = Verdict.FILTERED
