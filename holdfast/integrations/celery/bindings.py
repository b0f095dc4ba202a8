"""Shares the bindings of workers' queues, so that a publisher can route to queues that it never declared."""

from __future__ import annotations

import json
import time
from datetime import timedelta
from typing import NamedTuple

from holdfast.errors import UnknownTopicError
from holdfast.integrations.task_queues import TaskQueues

_CACHE_SECONDS = 5.0


class Binding(NamedTuple):
    """Says that a queue gets those messages of an exchange that match a routing key."""

    exchange: str
    routing_key: str
    queue: str


class Bindings:
    """Keeps each binding as a key of a compacted topic. The value is the type of its exchange."""

    def __init__(self, queues: TaskQueues) -> None:
        self._queues = queues
        self._topic = f"{queues.options.prefix}bindings"
        self._known: dict[Binding, str] = {}
        self._expires = 0.0

    def read(self, *, fresh: bool = False) -> set[Binding]:
        """Return all bindings. Unless ``fresh`` is set, they may be a few seconds old."""
        if fresh or time.monotonic() >= self._expires:
            try:
                latest = {record.key: record.value for record in self._queues.bus.replay(self._topic)}
            except UnknownTopicError:
                latest = {}
            self._known = {
                Binding(*json.loads(key)): value.decode() for key, value in latest.items() if key and value
            }
            self._expires = time.monotonic() + _CACHE_SECONDS
        return set(self._known)

    def type_of(self, exchange: str) -> str | None:
        """Return the type that workers have declared for an exchange. Release 0.5 stored no types."""
        self.read(fresh=all(binding.exchange != exchange for binding in self._known))
        kinds = {kind for binding, kind in self._known.items() if binding.exchange == exchange}
        return min(kinds & {"fanout", "topic"}, default="direct") if kinds else None

    def store(self, binding: Binding, kind: str) -> None:
        """Add a binding with the type of its exchange. An empty type removes the binding."""
        self.read(fresh=True)
        if kind != self._known.get(binding, ""):
            self._queues.ensure_topic(self._topic, compact_after_ms=timedelta(hours=1))
            self._queues.bus.publish(self._topic, kind, key=json.dumps(binding))
            self._expires = 0.0
