"""Holds what a client's two kinds of producers share: topic metadata, and a lane for each priority."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from holdfast.client.options import ClientOptions
from holdfast.client.publishing.buffer import Buffer
from holdfast.client.publishing.pauses import Pauses
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.endpoint import GET_TOPIC
from holdfast.priorities import Priority, parse_priority
from holdfast.v1 import topics_pb2

_OWN_LANE = (Priority.CRITICAL, Priority.BULK)


class Lane(NamedTuple):
    """Holds the buffer and the pauses of one priority, so that its records hold up no others."""

    priority: int
    buffer: Buffer
    pauses: Pauses


class Lanes:
    """Looks up topics, and assigns records to lanes.

    Attributes:
        default: the lane of records that name no priority, unless their topic is known as critical or bulk.
        topics: the topics as they were last looked up.
        on_assigned: the functions that move a topic's unsent records from the default lane to another one.
        in_flight: the functions that tell whether a topic has records in flight in the default lane.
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

    def of(self, topic: str, priority: str | None = None) -> Lane:
        """Return the lane of a record; an unknown priority raises ``InvalidArgumentError``."""
        if priority is None:
            return self._by_topic.get(topic, self.default)
        return self.all[parse_priority(priority)]

    async def look_up(self, topic: str, timeout: float) -> topics_pb2.Topic:
        """Fetch and cache a topic's metadata, or raise the brokers' error."""
        request = topics_pb2.GetTopicRequest(name=topic, to_publish=True)
        found = self.topics[topic] = await self._connection.call(GET_TOPIC, request, timeout)
        return found

    def assign(self, topic: str, priority: int) -> None:
        """Move a critical or bulk topic to its lane, for good: no record may pass those in flight."""
        if priority not in _OWN_LANE or topic in self._by_topic or any(has(topic) for has in self.in_flight):
            return
        lane = self._by_topic[topic] = self.all[priority]
        before = lane.buffer.used
        for move in self.on_assigned:
            move(topic, lane)
        lane.buffer.borrow(self.default.buffer, lane.buffer.used - before)
