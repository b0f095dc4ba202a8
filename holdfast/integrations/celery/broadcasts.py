"""Carries commands, replies and events through one topic for each exchange.

Their temporary queues exist only in the listening process, because a cluster has too few topics for them.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from datetime import timedelta

from holdfast import Record, SyncClient, TopicInfo
from holdfast.integrations.celery.readers import Reader
from holdfast.integrations.task_queues import TaskQueues, logger, valid_name

_RETENTION = timedelta(minutes=5)
_MAX_BUFFERED = 100_000
#: An error makes Celery reconnect and give up its running tasks, so a replay waits out long outages.
_PATIENCE = timedelta(days=1)


class TemporaryQueue(Reader):
    """Collects the broadcasts that match its bindings."""

    def __init__(self, wake: Callable[[], None]) -> None:
        super().__init__(wake)
        #: For each topic and binding key, the test of a record's routing key.
        self.bindings: dict[tuple[str, str], Callable[[str], bool]] = {}
        self._dropping = False

    def offer(self, record: Record) -> None:
        """Keep a record if a binding matches and there is room."""
        key = (record.key or b"").decode(errors="replace")
        if not any(topic == record.topic and test(key) for (topic, _), test in self.bindings.copy().items()):
            return
        if len(self._records) < _MAX_BUFFERED:
            self._dropping &= bool(self._records)
            self._records.append(record)
            self._wake()
        elif not self._dropping:
            self._dropping = True
            logger.warning("dropping messages of %s, because %d are unread", record.topic, _MAX_BUFFERED)


class Broadcasts:
    """Publishes the broadcasts of one connection, and owns its temporary queues."""

    def __init__(self, queues: TaskQueues, wake: Callable[[], None]) -> None:
        self._queues = queues
        self._wake = wake
        self._topics: dict[str, str] = {}
        self.temporary: dict[str, TemporaryQueue] = {}

    def publish(self, exchange: str, routing_key: str, value: str) -> None:
        """Send a message to the matching temporary queues of all processes."""
        if exchange not in self._topics:
            self._topics[exchange] = self._ensure_topic(exchange).name
        self._queues.bus.publish(self._topics[exchange], value, key=routing_key or None)

    def bind(self, queue: str, exchange: str, binding_key: str, matches: Callable[[str], bool]) -> None:
        """Collect an exchange's messages from now on."""
        topic = self._ensure_topic(exchange)
        listener = self.temporary.setdefault(queue, TemporaryQueue(self._wake))
        listener.bindings[topic.name, binding_key] = matches
        _replays.add(self._queues.bus, topic, listener)

    def delete(self, queue: str) -> None:
        """Delete a temporary queue with its messages."""
        _replays.remove(self.temporary.pop(queue))

    def close(self) -> None:
        """Delete all temporary queues."""
        for queue in list(self.temporary):
            self.delete(queue)

    def _ensure_topic(self, exchange: str) -> TopicInfo:
        name = f"{self._queues.options.prefix}exchange.{valid_name(exchange)}"
        return self._queues.ensure_topic(name, retention_ms=_RETENTION)


class _Replays:
    """Follows each topic with one thread for the whole process.

    A waiting replay cannot be interrupted. Its thread ends at the first record for which nobody listens.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._listeners: dict[tuple[SyncClient, str], set[TemporaryQueue]] = {}

    def add(self, bus: SyncClient, topic: TopicInfo, listener: TemporaryQueue) -> None:
        with self._lock:
            if (bus, topic.name) not in self._listeners:
                name = f"holdfast {topic.name}"
                threading.Thread(target=self._follow, args=(bus, topic), name=name, daemon=True).start()
            self._listeners.setdefault((bus, topic.name), set()).add(listener)

    def remove(self, listener: TemporaryQueue) -> None:
        with self._lock:
            for listeners in self._listeners.values():
                listeners.discard(listener)

    def _follow(self, bus: SyncClient, topic: TopicInfo) -> None:
        key = bus, topic.name
        ends = {part.partition: part.end_offset for part in topic.partition_info}
        try:
            for record in bus.replay(topic.name, start=ends or "earliest", follow=True, timeout=_PATIENCE):
                with self._lock:
                    if not self._listeners[key]:
                        del self._listeners[key]
                        return
                    for listener in self._listeners[key]:
                        listener.offer(record)
        except Exception as error:  # noqa: BLE001  (kombu's thread raises it.)
            with self._lock:
                for listener in self._listeners.pop(key):
                    listener.fail(error)


_replays = _Replays()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_replays.reset)
