"""Decides which records of its window a named replay delivers."""

from __future__ import annotations

from holdfast.cluster.delivery.fetching.record_filter import Verdict
from holdfast.cluster.delivery.log.batch_cache import Columns
from holdfast.v1 import bus_pb2
from holdfast.v1.replays_pb2 import ReplayDefinition

_NO_END = 1 << 63


class ReplayFilter:
    """Skips records that lie outside the replay's event times.

    Attributes:
        where: the replay's own condition, which ``Skipping`` evaluates together with the group's filter.
    """

    def __init__(self, definition: ReplayDefinition) -> None:
        self.where = definition.where
        by_record = definition.time_basis == bus_pb2.TIME_BASIS_RECORD
        start, end = definition.start, definition.end
        self._from_us = start.time_us if by_record and start.HasField("time_us") else -_NO_END
        self._to_us = end.time_us if by_record and end.HasField("time_us") else _NO_END

    def judge(self, columns: Columns, first: int, verdicts: bytearray) -> None:
        """Add the replay's verdicts to those of the group, for the records of a batch from ``first`` on."""
        row, end = columns.row, first + len(verdicts)
        part = slice(first - columns.base, end - columns.base)
        if row.min_timestamp_us < self._from_us or row.max_timestamp_us >= self._to_us:
            for at, time_us in enumerate(columns.batch.timestamps_us[part]):
                if not self._from_us <= time_us < self._to_us:
                    verdicts[at] = Verdict.FILTERED
