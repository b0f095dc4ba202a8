"""Runs the producer of records with idempotency keys without a broker."""

from __future__ import annotations

import asyncio
from typing import Any, cast

from holdfast import Ack
from holdfast.client.options import ClientOptions
from holdfast.client.publishing.producers import Producers
from holdfast.client.transport.backoff import Backoff
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.effects import Effects
from holdfast.client.transport.history import KnownHistory
from holdfast.client.transport.slow_link import LinkState
from holdfast.common.priorities import Priority, priority_of
from holdfast.errors import OverloadedError
from holdfast.v1 import bus_pb2, records_pb2, topics_pb2

TOPICS = {
    "alarms": records_pb2.PRIORITY_CRITICAL,
    "orders": records_pb2.PRIORITY_NORMAL,
    "logs": records_pb2.PRIORITY_BULK,
}


class Rig:
    """Holds a producer, and answers in place of its connection."""

    address = "broker:7450"
    history = KnownHistory()
    effects = Effects(jitter=lambda: 0.0)
    link = LinkState(now=lambda: 0.0)

    def __init__(self, **options: Any) -> None:
        self.producers = Producers(cast(Connection, self), ClientOptions(**options))
        self.producer = self.producers.keyed
        self.pause_ms = 0
        self.refuses_bulk = False
        self.refused = asyncio.Event()
        self.stored: list[bytes] = []
        self.priorities: list[int] = []
        self._began = self.producer.loop.time()

    @property
    def seconds(self) -> float:
        return round(self.producer.loop.time() - self._began, 2)

    def publish(
        self, topic: str, value: bytes, priority: str | None = None, timeout: float | None = None
    ) -> asyncio.Future[Ack]:
        return self.producer.publish(topic, value, None, None, None, timeout, value[:8], priority)

    def backoff(self) -> Backoff:
        return Backoff(jitter=self.effects.jitter)

    async def call(self, method: Any, request: topics_pb2.GetTopicRequest, *_: Any) -> topics_pb2.Topic:
        topic = topics_pb2.Topic()
        topic.limits.idempotency_ttl_ms = 3_600_000
        topic.limits.priority = TOPICS[request.name]
        return topic

    async def attempt(self, method: Any, request: bus_pb2.PublishRequest, *_: Any) -> bus_pb2.PublishResponse:
        if self.refuses_bulk and priority_of(TOPICS[request.topic], request.priority) == Priority.BULK:
            self.refused.set()
            raise OverloadedError("no room for bulk", metadata={"cause": "load"}, retry_after_ms=10_000)
        response = bus_pb2.PublishResponse(pause_ms=self.pause_ms)
        for record in request.records:
            response.positions.add(offset=len(self.stored))
            self.stored.append(record.value)
            self.priorities.append(request.priority)
        return response
