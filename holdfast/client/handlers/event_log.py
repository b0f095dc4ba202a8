"""Logs the events of a group for a program that runs handlers."""

from __future__ import annotations

import logging
from collections.abc import Callable

from holdfast.client.model.events import Assigned, Disconnected, Paused, SubscriptionEvent, Welcomed
from holdfast.common.log_limit import LogLimit
from holdfast.text.plain_text import plain

logger = logging.getLogger(__name__)

#: Why a partition is paused, and what to do.
_REASONS = {
    "max_unacked": (
        "max_unacked records were delivered beyond offset {offset}, which is not settled; delivery resumes "
        "when that record is settled (holdfast group retries {group})"
    ),
    "retries_full": "max_retrying records are waiting for a retry (holdfast group retries {group})",
    "parked": (
        "offset {offset} is parked, and what follows waits for it (holdfast group retries {group}, and "
        "holdfast group restore {group})"
    ),
    "storage": "the brokers' disks have no space for the dead letter of offset {offset}",
}
#: A partition is not spoken of again before so many seconds are over: at its bound it stops all the time.
_SILENCE_SECONDS = 60.0


def why_still(group: str, event: Paused) -> str | None:
    """Explain why a partition is paused and what to do; None if it is not, or the member asked for it."""
    why = _REASONS.get(event.reason)
    if not event.paused or why is None:
        return None
    return f"{event.topic}[{event.partition}] is paused: {why.format(offset=event.offset, group=group)}"


class EventLog:
    """Logs the events of one group without repeating them.

    Args:
        time: in seconds, never going back.
    """

    def __init__(self, group: str, time: Callable[[], float]) -> None:
        self._group = group
        self._fields = {"group": group}
        self._time = time
        self._noted = ""
        #: It was said that the connection is lost.
        self._cut_off = False
        self._warned: set[str] = set()
        self._outages = LogLimit()
        self._stopped: dict[tuple[str, int], float] = {}

    def hear(self, event: SubscriptionEvent) -> None:
        """Log an event, unless it repeats a recent one."""
        if isinstance(event, Paused):
            self._pause(event)
        elif isinstance(event, Disconnected):
            if not self._cut_off and self._outages.allows(self._time()):
                self._cut_off = True
                text = "group %s: the connection failed, reconnecting: %s"
                logger.warning(text, self._group, plain(event.error.message), extra=self._fields)
        elif isinstance(event, Assigned):
            if self._cut_off:
                self._cut_off = False
                logger.info("group %s: connected again", self._group, extra=self._fields)
        elif isinstance(event, Welcomed) and event.note and event.note != self._noted:
            self._noted = event.note
            logger.info("group %s: %s", self._group, plain(event.note), extra=self._fields)

    def warn_once(self, text: str) -> None:
        """Log a warning about the group, unless the same one was logged before."""
        if text not in self._warned:
            self._warned.add(text)
            logger.warning("group %s: %s", self._group, text, extra=self._fields)

    def _pause(self, event: Paused) -> None:
        place, why, now = (event.topic, event.partition), why_still(self._group, event), self._time()
        if why is not None and now >= self._stopped.get(place, now):
            self._stopped[place] = now + _SILENCE_SECONDS
            where = {"topic": event.topic, "partition": event.partition, "offset": event.offset}
            logger.warning("group %s: %s", self._group, why, extra=self._fields | where)
