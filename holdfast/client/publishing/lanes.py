"""Holds what a client's two kinds of producers share: topic metadata, and a lane for each priority."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from holdfast.client.model.options import ClientOptions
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
        """Give a topic the lane of its priority, once: later records must not pass those in flight."""
        if topic not in self._by_topic:
            lane = self._by_topic[topic] = self.all[priority if priority in _OWN_LANE else 0]
            if lane is not self.default:
                before = lane.buffer.used
                for move in self.on_assigned:
                    move(topic, lane)
                lane.buffer.borrow(self.default.buffer, lane.buffer.used - before)
