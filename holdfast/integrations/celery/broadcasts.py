"""Carries commands, replies and events through one topic for each exchange.

Their temporary queues exist only in the listening process, because a cluster has too few topics for them.
"""

from __future__ import annotations

import os
import threading
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta

from holdfast import Record, SyncClient, TopicInfo
from holdfast.errors import RecordTooLargeError, UnknownTopicError
from holdfast.integrations.celery.readers import Reader
from holdfast.integrations.task_queues import TaskQueues, logger, valid_name

_RETENTION = timedelta(minutes=5)
_MAX_BUFFERED = 100_000
#: A replay waits this long in an outage, because an error makes Celery reconnect and drop its running tasks.
_PATIENCE = timedelta(days=1)
#: Celery's greetings and replies can exceed a record's size limit, so they are split. Each part has this
#: header, with the value "ID NUMBER COUNT". The JSON is ASCII, so a character is one byte.
_PART = "celery-part"
_PART_BYTES = 1_000_000
_MAX_PARTS = 64
_MAX_INCOMPLETE = 256


class TemporaryQueue(Reader):
    """Collects the broadcasts that match its bindings."""

    def __init__(self, wake: Callable[[], None]) -> None:
        super().__init__(wake)
        #: Maps each topic and binding key to the function that matches a record's routing key.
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

    def exists(self, exchange: str) -> bool:
        """Tell whether any process has used an exchange for broadcasts."""
        if exchange not in self._topics:
            with suppress(UnknownTopicError):
                self._topics[exchange] = self._queues.bus.topic(self._name(exchange)).name
        return exchange in self._topics

    def publish(self, exchange: str, routing_key: str, value: str, timeout: float | None = None) -> None:
        """Send a message to the matching temporary queues of all processes."""
        if exchange not in self._topics:
            self._topics[exchange] = self._ensure_topic(exchange).name
        parts = [value[at : at + _PART_BYTES] for at in range(0, len(value), _PART_BYTES)]
        if len(parts) > _MAX_PARTS:
            raise RecordTooLargeError(f"a broadcast has {len(value):,} bytes: send at most {_MAX_PARTS} MB")
        topic, name = self._topics[exchange], uuid.uuid4().hex
        for number, part in enumerate(parts):
            headers = {_PART: f"{name} {number} {len(parts)}"} if len(parts) > 1 else None
            self._queues.bus.publish(topic, part, routing_key or None, headers=headers, timeout=timeout)

    def publish_many(self, exchange: str, keys: Sequence[str], values: Sequence[str]) -> None:
        """Send several messages in order."""
        # Look the topic up first. In an outage this raises before any record is queued, so no unsent record
        # delays the process's exit.
        topic = self._ensure_topic(exchange).name
        if max(map(len, values)) <= _PART_BYTES:
            self._queues.bus.publish_many(topic, values, keys)
        else:
            for key, value in zip(keys, values, strict=True):
                self.publish(exchange, key, value)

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

    def _name(self, exchange: str) -> str:
        return f"{self._queues.options.prefix}exchange.{valid_name(exchange)}"

    def _ensure_topic(self, exchange: str) -> TopicInfo:
        return self._queues.ensure_topic(self._name(exchange), retention_ms=_RETENTION)


def _joined(records: Iterable[Record]) -> Iterator[Record]:
    """Yield whole messages. A message whose first part precedes the replay is not meant for its listeners."""
    incomplete: dict[str, list[bytes]] = {}
    for record in records:
        match (record.header_text(_PART) or "").split():
            case [name, "0", _]:
                incomplete[name] = [record.value]
                if len(incomplete) > _MAX_INCOMPLETE:
                    logger.warning("dropping a message of %s whose last part has not come", record.topic)
                    del incomplete[next(iter(incomplete))]
            case [name, _, count]:
                if parts := incomplete.get(name):
                    parts.append(record.value)
                    if str(len(parts)) == count or len(parts) == _MAX_PARTS:
                        yield record._replace(value=b"".join(incomplete.pop(name)))
            case _:
                yield record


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
            records = bus.replay(topic.name, start=ends or "earliest", follow=True, timeout=_PATIENCE)
            for record in _joined(records):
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
