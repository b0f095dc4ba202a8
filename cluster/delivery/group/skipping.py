"""Settles the records that a group is not to be sent, just before a cursor comes to them.

A skipped record is settled as if it had been acknowledged: without a lease, in the flow at once, and in the
log with the next SettleOp. Flows pass over settled records anyway, so no ordering has to know about skipping.
Another reason to skip a record is another ``Verdict``, given in ``Skipping._judge``.
"""

from __future__ import annotations

import logging
import re

from holdfast.cluster.delivery.events import RecordsSkipped
from holdfast.cluster.delivery.fetching.record_filter import RecordFilter, Verdict
from holdfast.cluster.delivery.group.state import GroupState
from holdfast.cluster.delivery.log.batch_cache import Columns
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.settling.settling import Settling
from holdfast.cluster.state.group_view import stored
from holdfast.storage import groups
from holdfast.storage.port import Reader

logger = logging.getLogger(__name__)

#: Records that are judged in one step, so that a large batch does not hold up other groups.
STEP = 2_048
#: The cost of reading and decoding a batch, in records that a fetch could pass over in the same time: a
#: fixed part, and one more per so many bytes.
_BATCH_COST = 64
_BYTES_PER_COST = 256
#: Seconds between two log lines about the errors of one group's filter.
_LOG_EVERY = 600.0

_SKIPPED_RUN = re.compile(b"[^%c]+" % Verdict.DELIVER)


class Skipping:
    """Judges the records of one group ahead of its cursors; implements ``selection.Skips``."""

    def __init__(self, state: GroupState, settling: Settling) -> None:
        self._state = state
        self._settling = settling
        self._filter: RecordFilter | None = None
        #: The stored definition that was last found to have the filter in use.
        self._confirmed = b""
        self._log_at = float("-inf")

    @property
    def active(self) -> bool:
        """Tell whether the group may skip records; if not, nothing here is called."""
        return bool(self._state.definition.where)

    def judge_next(self, reader: Reader, flow: Flow, columns: Columns, now: float) -> int:
        """Judge records of a batch from the cursor on, skip those not to be sent, and raise ``flow.judged``.

        The flow must have room for at least one record.

        Returns:
            The cost, in records that a fetch could pass over in the same time. 0: nothing was judged,
            because the group is about to be rebuilt with another filter.
        """
        record_filter = self._current_filter(reader)
        if record_filter is None:
            return 0
        first = flow.cursor
        end = min(columns.end, first + flow.room, first + STEP)
        verdicts = self._judge(record_filter, flow, columns, first, end)
        flow.judged = end
        self.skip(flow, first, verdicts, now)
        self._report(flow, verdicts, record_filter, now)
        reading = _BATCH_COST + columns.row.length // _BYTES_PER_COST if first == columns.base else 0
        return reading + record_filter.cost * (end - first)

    def _current_filter(self, reader: Reader) -> RecordFilter | None:
        """Return the group's filter; None if the snapshot shows another one, whose reload is still to come.

        So a record that is published after a change of the filter is never skipped by the filter before.
        """
        where = self._state.definition.where
        if self._filter is None or self._filter.where != where:
            self._filter, self._confirmed = RecordFilter(where), b""
        row = groups.read(reader, self._state.name)
        if row is None:
            return None
        if row.definition != self._confirmed:
            if stored(row).definition.where != where:
                return None
            self._confirmed = row.definition
        return self._filter

    def _judge(
        self, record_filter: RecordFilter, flow: Flow, columns: Columns, first: int, end: int
    ) -> bytes:
        """Return a verdict for each record. Those that are settled, leased or failed are left as they are."""
        verdicts = record_filter.judge(flow.topic, columns, first, end)
        if first >= flow.seen:
            return verdicts
        left = bytearray(verdicts)
        for offset in range(first, min(end, flow.seen)):
            if left[offset - first] and flow.has_begun(offset):
                left[offset - first] = Verdict.DELIVER
        return bytes(left)

    def skip(self, flow: Flow, first: int, verdicts: bytes, now: float) -> None:
        """Settle the records from offset ``first`` on whose verdict is not to deliver them."""
        ranges = [(first + run.start(), first + run.end()) for run in _SKIPPED_RUN.finditer(verdicts)]
        if not ranges:
            return
        flow.skip(ranges)
        floor = flow.window.floor
        above = [(low, high) for low, high in ranges if high > floor]
        self._settling.settle(flow.key, above, now, may_wait=not self._state.holds_up_producers)
        if floor > flow.durable:
            self._settling.floor(flow.key, floor, now)

    def _report(self, flow: Flow, verdicts: bytes, record_filter: RecordFilter, now: float) -> None:
        name = self._state.name
        for verdict in Verdict:
            if verdict is not Verdict.DELIVER and (records := verdicts.count(verdict)):
                self._state.context.tell(RecordsSkipped(name, verdict.name.lower(), records))
        if Verdict.FILTER_ERROR in verdicts and now >= self._log_at:
            self._log_at = now + _LOG_EVERY
            logger.warning(
                "group %r skips records of %s on which its filter fails: %s; use has() for fields that may "
                "be missing; holdfast_group_skipped_total counts these records",
                name,
                flow.topic,
                record_filter.last_error,
                extra={"group": name, "topic": flow.topic},
            )
