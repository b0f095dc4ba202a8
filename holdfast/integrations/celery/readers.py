"""Buffers the records that a thread reads until kombu's thread takes them."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

from holdfast import Lost, Record, SubscriptionEvent, SyncClient
from holdfast.errors import HoldfastError
from holdfast.integrations.task_queues import logger

#: This replaces an unlimited prefetch count. It is also the brokers' maximum concurrency of a member.
_MAX_PREFETCH = 10_000


class Reader:
    """Holds the records of one queue, and the error that ended the reading thread."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._records: deque[Record] = deque()
        self._error: Exception | None = None

    def take(self) -> Record | None:
        """Return the next record if there is one, or raise the error of the reading thread."""
        if self._error is not None:
            raise self._error
        return self._records.popleft() if self._records else None

    def fail(self, error: Exception) -> None:
        """Make ``take`` raise an error."""
        self._error = error
        self._wake()


class QueueReader(Reader):
    """Reads a queue as a member of its group. The client renews the leases of unacknowledged tasks."""

    def __init__(self, bus: SyncClient, group: str, prefetch: int, wake: Callable[[], None]) -> None:
        super().__init__(wake)
        self._group = group
        self._paused = False
        self._lock = threading.Lock()
        count = _limited(prefetch)
        # Celery may be running any of the prefetched tasks when its process dies.
        self._member = bus.join(
            group, max_in_flight=count, concurrency=count, give_up_after=None, on_event=_log_lost
        )
        threading.Thread(target=self._read, name=f"holdfast {group}", daemon=True).start()

    def set_prefetch(self, prefetch: int) -> None:
        """Change the number of tasks that may be unacknowledged."""
        self._member.set_max_in_flight(_limited(prefetch))

    def pause(self) -> None:
        """Give the buffered tasks to other workers. Running tasks can still be acknowledged."""
        with self._lock:
            self._paused = True
            self._member.pause()
            while self._records:
                self._records.popleft().release()

    def resume(self) -> None:
        """Take tasks again."""
        self._paused = False
        self._member.resume()

    def close(self) -> None:
        """Wait until the acknowledgements are durable, and leave the group."""
        try:
            self._member.close()
        except HoldfastError as error:
            logger.warning("finished tasks of queue %s may run again: %s", self._group, error)

    def _read(self) -> None:
        try:
            for record in self._member:
                with self._lock:
                    if self._paused:
                        record.release()
                    else:
                        self._records.append(record)
                self._wake()
        except Exception as error:  # noqa: BLE001  (kombu's thread raises it.)
            self.fail(error)


def _limited(prefetch: int) -> int:
    return min(prefetch or _MAX_PREFETCH, _MAX_PREFETCH)


def _log_lost(event: SubscriptionEvent) -> None:
    if isinstance(event, Lost):
        logger.warning("the brokers took back task %s@%d, so it may run twice", event.topic, event.offset)
