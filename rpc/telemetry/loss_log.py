"""Logs the records that a group never gets: those that retention removed, and redriven copies."""

from __future__ import annotations

import logging
from dataclasses import replace

from holdfast.cluster.delivery.events import CopiesSkipped, OffsetsTrimmed, RecordsLost
from holdfast.cluster.names import HIDDEN_PREFIX
from holdfast.common.log_limit import LogLimit

logger = logging.getLogger(__name__)

#: Seconds between two warnings about one group and topic.
_INTERVAL_S = 60.0
#: The maximum number of lines a minute about single partitions. The metrics count every record.
_DETAILS_PER_MINUTE = 60


class LossLog:
    """Warns of a group's first loss in a topic at once, and of the next minute's losses together."""

    def __init__(self) -> None:
        #: This maps (group, topic) to the time of its recent warning, and to the losses since then.
        self._recent: dict[tuple[str, str], tuple[float, RecordsLost | None]] = {}
        self._details = LogLimit(_DETAILS_PER_MINUTE)

    def hear(self, event: RecordsLost | OffsetsTrimmed | CopiesSkipped, now: float) -> None:
        """Log an event, or keep it for the next summary."""
        if isinstance(event, RecordsLost):
            self._add(event, now)
        elif self._details.allows(now):
            _log_detail(event)

    def look(self, now: float) -> None:
        """Log the summaries that are due."""
        for key, (since, more) in list(self._recent.items()):
            if now - since < _INTERVAL_S:
                continue
            if more is None:
                del self._recent[key]
            else:
                self._recent[key] = now, None
                _warn(more, "more ", "")

    def _add(self, event: RecordsLost, now: float) -> None:
        key = event.group, event.topic
        if key not in self._recent:
            self._recent[key] = now, None
            _warn(event, "", f" (partition {event.partition}, offsets {event.first} to {event.end - 1})")
            return
        since, more = self._recent[key]
        self._recent[key] = (
            since,
            event if more is None else replace(more, records=more.records + event.records),
        )


def _warn(event: RecordsLost, more: str, where: str) -> None:
    fields = {"group": event.group, "topic": event.topic, "records": event.records}
    if event.group.startswith(HIDDEN_PREFIX):
        what = "dead letter"
        why = "that nobody had redriven or discarded; raise the topic's retention"
    else:
        what = "record"
        why = (
            f"that group {event.group} had not handled; raise the topic's retention, add workers, or delete "
            "the group if nobody uses it"
        )
    count = f"{event.records} {more}{what}{'' if event.records == 1 else 's'}"
    logger.warning("retention removed %s of %s%s %s", count, event.topic, where, why, extra=fields)


def _log_detail(event: OffsetsTrimmed | CopiesSkipped) -> None:
    fields = {"group": event.group, "topic": event.topic, "partition": event.partition}
    name = f"{event.topic}[{event.partition}]"
    if isinstance(event, OffsetsTrimmed):
        text = (
            "group %s continues at %s@%d instead of offset %d, because retention removed the records between"
        )
        logger.info(text, event.group, name, event.start_offset, event.committed, extra=fields)
    else:
        text = "group %s skips %d redriven copies from %s@%d on, because their originals stand for them"
        logger.info(text, event.group, len(event.offsets), name, event.offsets[0], extra=fields)
