"""Logs the events of a group for a program that runs handlers."""

from __future__ import annotations

from collections.abc import Callable

from holdfast.client.handlers.groups.leader_change_log import LeaderChangeLog, logger
from holdfast.client.model.events import Assigned, Disconnected, Paused, SubscriptionEvent, Welcomed
from holdfast.common.leader_change import is_leader_change
from holdfast.common.log_limit import LogLimit
from holdfast.text.advice import pause_advice
from holdfast.text.plain_text import plain

#: A partition's pause is logged at most once in this time, because a partition at its limit pauses often.
_SILENCE_SECONDS = 60.0


class EventLog:
    """Logs the events of one group without repeating them.

    Args:
        time: returns monotonic seconds.
        replay: the named replay that the member has joined, if any.
        changes: logs the changes of leader for all handlers of the worker.
        is_closed: tells whether the member has stopped.
    """

    def __init__(
        self,
        group: str,
        time: Callable[[], float],
        replay: str = "",
        changes: LeaderChangeLog | None = None,
        is_closed: Callable[[], bool] = lambda: False,
    ) -> None:
        self._changes, self._is_closed = changes or LeaderChangeLog(), is_closed
        self._group, self._replay = group, replay
        self._fields = {"group": group}
        self._time = time
        self._noted = ""
        self._is_connected = False
        self._last_failure = ""
        #: The loss of the connection has been logged.
        self._cut_off = False
        self._warned: set[str] = set()
        self._outages = LogLimit()
        self._stopped: dict[tuple[str, int], float] = {}

    def on_event(self, event: SubscriptionEvent) -> None:
        """Log an event, unless it repeats a recent one."""
        if isinstance(event, Paused):
            self._pause(event)
        elif isinstance(event, Disconnected):
            if self._is_connected and is_leader_change(event.error):
                self._changes.note_departure(self, self._warn_of_outage)
            self._is_connected, self._last_failure = False, event.error.message
            if not self._changes.awaits(self):
                self._warn_of_outage()
        elif isinstance(event, Assigned):
            self._is_connected = True
            self._changes.note_return(self)
            if self._cut_off:
                self._cut_off = False
                logger.info("group %s: connected again", self._group, extra=self._fields)
        elif isinstance(event, Welcomed) and event.note and event.note != self._noted:
            self._noted = event.note
            logger.info("group %s: %s", self._group, plain(event.note), extra=self._fields)

    def warn_once(self, text: str, subject: str = "") -> None:
        """Log a warning about the group, unless the same one, or one with this subject, was logged before."""
        if (subject or text) not in self._warned:
            self._warned.add(subject or text)
            logger.warning("group %s: %s", self._group, text, extra=self._fields)

    def _warn_of_outage(self) -> None:
        if not (self._cut_off or self._is_closed()) and self._outages.allows(self._time()):
            self._cut_off = True
            text = "group %s: the connection failed, reconnecting: %s"
            logger.warning(text, self._group, plain(self._last_failure), extra=self._fields)

    def _pause(self, event: Paused) -> None:
        partition_id, now = (event.topic, event.partition), self._time()
        why = pause_advice(
            self._group, event.topic, event.partition, event.offset, event.reason, self._replay
        )
        if event.paused and why is not None and now >= self._stopped.get(partition_id, now):
            self._stopped[partition_id] = now + _SILENCE_SECONDS
            where = {"topic": event.topic, "partition": event.partition, "offset": event.offset}
            logger.warning("group %s: %s", self._group, why, extra=self._fields | where)
