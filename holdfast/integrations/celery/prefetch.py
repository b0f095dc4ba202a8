"""Applies one prefetch limit to all queues of a channel, although the brokers count each group alone."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from holdfast.integrations.celery.readers import QueueReader

#: A worker gives back the tasks beyond its prefetch limit only if Celery takes no task for this many seconds.
#: A fast worker therefore keeps those tasks.
_STALL_SECONDS = 0.25


class Prefetch:
    """Withholds the tasks beyond the limit, and gives them to other workers if they have to wait."""

    def __init__(self, readers: dict[str, QueueReader], wake: Callable[[], None]) -> None:
        self.limit = 0
        self._readers = readers
        self._wake = wake
        self._tags: set[str] = set()
        self._stalled = False
        self._paused: dict[QueueReader, bool] = {}
        self._awaited: list[QueueReader] = []
        self._await_until = 0.0
        self._lock = threading.Lock()
        self._closed = threading.Event()

    def watch(self) -> None:
        """Start to give surplus tasks back. That needs a thread, because the solo pool blocks kombu's."""
        threading.Thread(target=self._watch, name="holdfast prefetch", daemon=True).start()

    def close(self) -> None:
        """Stop the thread."""
        self._closed.set()

    def taken(self, tag: str) -> None:
        """Count a task that Celery has got."""
        self._tags.add(tag)
        self._stalled, self._awaited = False, []

    def settled(self, tag: str) -> None:
        """Stop counting a task."""
        self._tags.discard(tag)
        self._wake()

    def admits(self) -> bool:
        """Tell whether Celery may get another task now, and resume the queues if there is room."""
        if 0 < self.limit <= len(self._tags):
            return False
        with self._lock:
            if self._paused:
                self._awaited = [reader for reader, had_tasks in self._paused.items() if had_tasks]
                self._await_until = time.monotonic() + _STALL_SECONDS
                while self._paused:
                    self._paused.popitem()[0].resume("full")
            self._stalled = False
        # Wait briefly for the other queues, or the queue that answers first would always win.
        return all(reader.buffered for reader in self._awaited) or time.monotonic() > self._await_until

    def _watch(self) -> None:
        while not self._closed.wait(_STALL_SECONDS):
            with self._lock:
                readers = list(self._readers.values())
                held = len(self._tags) + sum(reader.buffered for reader in readers)
                if self._stalled and not self._paused and 0 < self.limit < held:
                    for reader in readers:
                        self._paused[reader] = reader.buffered > 0
                        reader.pause("full")
                self._stalled = True
            if self._awaited or self._paused:
                self._wake()
