"""Holds the topic metadata and the lanes (one per priority) that all producers of a client share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from holdfast.client.options import ClientOptions
from holdfast.client.publishing.buffer import Buffer
from holdfast.client.publishing.pauses import Pauses
from holdfast.client.transport.connection import Connection
from holdfast.common.priorities import Priority, parse_priority
from holdfast.v1 import topics_pb2
from holdfast.v1.methods import Topics

_OWN_LANE = (Priority.CRITICAL, Priority.BULK)
_COUNT_SECONDS = 0.02


class Lane(NamedTuple):
    """Holds the buffer and the pauses of one priority, so that its records hold up no others."""

    priority: int
    buffer: Buffer
    pauses: Pauses


class _ThrottledBytes:
    """Counts the bytes of a lane's throttled topics. The counts are cached, because counting is slow."""

    def __init__(
        self, lane: Lane, counters: list[Callable[[str, Lane], int]], now: Callable[[], float]
    ) -> None:
        self._lane = lane
        self._counters = counters
        self._now = now
        self._counts: dict[str, int] = {}
        self._valid_until = 0.0

    def besides(self, topic: str) -> int:
        """Return the bytes of all throttled topics but this one."""
        throttled, now = self._lane.pauses.throttled, self._now()
        if now >= self._valid_until or self._counts.keys() != throttled:
            counts = {name: sum(count(name, self._lane) for count in self._counters) for name in throttled}
            self._counts, self._valid_until = counts, now + _COUNT_SECONDS
        return sum(self._counts.values()) - self._counts.get(topic, 0)


class Lanes:
    """Looks up topics, and assigns records to lanes.

    Attributes:
        default: the lane of records that name no priority, unless their topic is known as critical or bulk.
        topics: the topics as they were last looked up.
        on_assigned: the functions that move a topic's unsent records from the default lane to another one.
        in_flight: the functions that tell whether a topic has records in flight in the default lane.
        counters: the functions that count the bytes of a topic's unsettled records in a lane.
    """

    def __init__(self, connection: Connection, options: ClientOptions) -> None:
        self._connection = connection
        now, jitter = asyncio.get_running_loop().time, connection.effects.jitter
        self.all = {
            rank: Lane(rank, Buffer(options.max_buffered_bytes), Pauses(now, jitter))
            for rank in (0, *Priority)
        }
        self.default = self.all[0]
        self.topics: dict[str, topics_pb2.Topic] = {}
        self.on_assigned: list[Callable[[str, Lane], None]] = []
        self.in_flight: list[Callable[[str], bool]] = []
        self._by_topic: dict[str, Lane] = {}
        self.counters: list[Callable[[str, Lane], int]] = []
        for lane in self.all.values():
            lane.buffer.throttled_bytes = _ThrottledBytes(lane, self.counters, now).besides

    def of(self, topic: str, priority: str | None = None) -> Lane:
        """Return the lane of a record; an unknown priority raises ``InvalidArgumentError``."""
        if priority is None:
            return self._by_topic.get(topic, self.default)
        return self.all[parse_priority(priority)]

    def because(self, topic: str, buffer: Buffer) -> str:
        """Describe the last failure for a timeout's message. The record may have changed its lane."""
        failure = buffer.last_failure or self.of(topic).buffer.last_failure
        return f"; the last attempt failed: {failure}" if failure else ""

    async def look_up(self, topic: str, timeout: float) -> topics_pb2.Topic:
        """Fetch and cache a topic's metadata, or raise the brokers' error."""
        request = topics_pb2.GetTopicRequest(name=topic, to_publish=True)
        found = self.topics[topic] = await self._connection.call(Topics.GetTopic, request, timeout)
        return found

    def assign(self, topic: str, priority: int) -> None:
        """Move a critical or bulk topic to its lane for good, unless records in flight could be overtaken."""
        if priority not in _OWN_LANE or topic in self._by_topic or any(has(topic) for has in self.in_flight):
            return
        lane = self._by_topic[topic] = self.all[priority]
        before = lane.buffer.used
        for move in self.on_assigned:
            move(topic, lane)
        lane.buffer.borrow(self.default.buffer, lane.buffer.used - before)
