"""Provides a compared system that keeps its records in memory."""

from __future__ import annotations

import asyncio
import io
import json
from collections.abc import AsyncIterator, Sequence
from typing import Any

import pytest

from benchmarks.compare.workloads import WORKLOADS, context
from benchmarks.compare.workloads.context import Channel, Context, Parameters
from benchmarks.peers.system import Client

#: Topics of all clients of a test.
Topics = dict[str, list[bytes]]


class Memory(Client):
    """A system without nodes: a topic is a list."""

    def __init__(self, topics: Topics) -> None:
        super().__init__(["nowhere:1"])
        self.topics = topics
        #: Said to have been read, more than there was.
        self.too_many = 0

    async def connect(self) -> None: ...

    async def close(self) -> None: ...

    async def create(self, topic: str) -> None:
        self.topics[topic] = []

    async def publish(self, topic: str, payload: bytes) -> None:
        await asyncio.sleep(0.0002)
        self.topics[topic].append(payload)

    async def publish_all(self, topic: str, payloads: Sequence[bytes], times: int) -> None:
        await asyncio.sleep(len(payloads) * times / 200_000)
        self.topics[topic] += list(payloads) * times

    async def replay(self, topic: str, count: int) -> tuple[int, int]:
        await asyncio.sleep(count / 200_000)
        found = self.topics[topic][:count]
        return len(found) + self.too_many, sum(map(len, found))

    async def consume(self, topic: str, group: str, count: int) -> int:
        while len(self.topics[topic]) < count:
            await asyncio.sleep(0.001)
        await asyncio.sleep(count / 200_000)
        return count + self.too_many

    async def deliveries(self, topic: str) -> AsyncIterator[Sequence[bytes]]:
        seen = len(self.topics[topic])
        while True:
            if new := self.topics[topic][seen:]:
                seen += len(new)
                yield new
            await asyncio.sleep(0.001)

    async def publish_through_failure(self, topic: str, payload: bytes) -> None:
        await self.publish(topic, payload)


class GroupContext:
    """A workload's context, with a runner that answers everything at once."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.topics: Topics = {}
        self.client = Memory(self.topics)
        self.said = io.StringIO()
        monkeypatch.setattr(context, "make_client", lambda *_: self.client)

    async def run(self, name: str, answers: str = "", **parameters: Any) -> dict[str, Any]:
        given = Parameters(**{"seconds": 0.2, "most_bytes": 20_000_000, "times": 20} | parameters)
        channel = Channel(self.said, io.StringIO(answers))
        self.context = Context("memory", self.client, given, channel, WORKLOADS[name].name)
        return dict(await WORKLOADS[name].run(self.context))

    @property
    def events(self) -> list[str]:
        return [json.loads(line)["event"] for line in self.said.getvalue().splitlines()]
