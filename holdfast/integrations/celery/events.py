"""Publishes a worker's heartbeats and events on a thread, so that an outage does not block the worker."""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import SimpleQueue

from holdfast.integrations.task_queues import logger

_MAX_WAITING = 10_000
_CLOSE_SECONDS = 2.0

#: A message's exchange, routing key and value.
Event = tuple[str, str, str]


class EventSender:
    """Publishes events in order. It drops those that the brokers do not take, and logs their number."""

    def __init__(self, publish: Callable[[list[Event]], None]) -> None:
        self._publish = publish
        self._waiting: SimpleQueue[Event | None] = SimpleQueue()
        self._dropping = False
        self._thread = threading.Thread(target=self._run, name="holdfast events", daemon=True)
        self._thread.start()

    def send(self, event: Event) -> None:
        """Hand an event over without waiting."""
        full = self._waiting.qsize() >= _MAX_WAITING
        if not full:
            self._waiting.put(event)
        elif not self._dropping:
            logger.warning("dropping events, because %d are unsent", _MAX_WAITING)
        self._dropping = full

    def close(self) -> None:
        """Wait a moment for the last events."""
        self._waiting.put(None)
        self._thread.join(_CLOSE_SECONDS)
        if self._thread.is_alive():
            logger.warning("monitors may miss this worker's last events, because the brokers do not answer")

    def _run(self) -> None:
        taken: list[Event | None] = []
        while None not in taken:
            taken = [self._waiting.get() for _ in range(self._waiting.qsize() or 1)]
            try:
                self._publish(events := [event for event in taken if event])
            except Exception as error:  # noqa: BLE001  (Later heartbeats must still be sent.)
                logger.warning("dropping %d events and heartbeats: %s", len(events), error)
