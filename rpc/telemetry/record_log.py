"""Logs a line for each record that becomes a dead letter, is redriven or is discarded.

The lines have the fields of those that handlers log, so one search by offset or trace finds them all.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from holdfast.cluster.delivery.events import DeadRecord, RecordsDied
from holdfast.common.log_limit import LogLimit
from holdfast.rpc.node.events import DeadLettersTaken
from holdfast.text.places import format_place

logger = logging.getLogger("holdfast.rpc.record_log")


class RecordLog:
    """Logs up to ``per_minute`` records, and says once a minute how many it left out."""

    def __init__(self, per_minute: int) -> None:
        self._per_minute = per_minute
        self._lines = LogLimit(per_minute)
        self._summaries = LogLimit(1)
        self._left_out = 0

    def hear(self, event: RecordsDied | DeadLettersTaken, now: float) -> None:
        """Log the records of an event."""
        if not self._per_minute:
            return
        records: Sequence[tuple[str, DeadRecord]]
        if isinstance(event, RecordsDied):
            what, records = "became a dead letter in", [(event.group, death) for death in event.deaths]
        else:
            what, records = f"was {event.how} from", event.origins
        for group, record in records:
            if self._lines.allows(now):
                _log(group, record, what, event.topic)
            else:
                self._left_out += 1

    def look(self, now: float) -> None:
        """Log how many records got no line."""
        if self._left_out and self._summaries.allows(now):
            logger.warning(
                "%d lines about dead letters were left out: raise log.records_per_minute (%d), "
                "or ask `holdfast where` about a record",
                self._left_out,
                self._per_minute,
                extra={"records": self._left_out},
            )
            self._left_out = 0


def _log(group: str, record: DeadRecord, what: str, dead_topic: str) -> None:
    fields = {
        "group": group,
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "attempt": record.attempts,
        "trace_id": record.trace_id,
        "dead_letter_topic": dead_topic,
    }
    name = format_place(record.topic, record.partition, record.offset)
    trace = f" (trace {record.trace_id})" if record.trace_id else ""
    logger.info("%s of group %s %s %s%s", name, group, what, dead_topic, trace, extra=fields)
