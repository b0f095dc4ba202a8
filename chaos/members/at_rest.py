"""What the brokers hold of the groups once all is settled: asked of every node, read from the topics."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping

import grpc

import holdfast
from holdfast.chaos.checker.delivery_events import DeadLetter, FlowAtRest, LagRead, Redriven
from holdfast.chaos.members.evidence import NodeLag
from holdfast.chaos.members.rules import DEAD, FEED, GROUPS
from holdfast.chaos.security import open_channel
from holdfast.client.options import CHANNEL_OPTIONS
from holdfast.cluster.delivery.dead_letters import record_format as dead_letters
from holdfast.headers import REDRIVE_COUNT, REDRIVE_GROUP, REDRIVE_OFFSET, REDRIVE_PARTITION, REDRIVE_TOPIC
from holdfast.v1 import groups_pb2, groups_pb2_grpc

_NAMES = {group.name for group in GROUPS}


class Nodes:
    """Every broker by itself, for questions that each answers from its own store."""

    def __init__(self, endpoints: Mapping[str, str]) -> None:
        self._channels = {
            node: open_channel(address, options=CHANNEL_OPTIONS) for node, address in endpoints.items()
        }

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close(None)

    async def lags(self, timeout: float = 10.0) -> list[NodeLag]:
        """How far the groups are behind, asked of all nodes at once.

        Raises:
            grpc.aio.AioRpcError: a node does not answer within ``timeout`` seconds.
        """
        found = await asyncio.gather(*[self._lags(node, timeout) for node in self._channels])
        return [lag for lags in found for lag in lags]

    async def some_lags(self, timeout: float) -> list[NodeLag]:
        """The same of those nodes that answer."""
        asked = [self._lags(node, timeout) for node in self._channels]
        found: list[NodeLag] = []
        for answer in await asyncio.gather(*asked, return_exceptions=True):
            if isinstance(answer, list):
                found += answer
            elif not isinstance(answer, grpc.aio.AioRpcError):
                raise answer
        return found

    async def _lags(self, node: str, timeout: float) -> list[NodeLag]:
        stub = groups_pb2_grpc.GroupsStub(self._channels[node])
        answer = await stub.GetLag(groups_pb2.GetLagRequest(), timeout=timeout, wait_for_ready=True)
        return [
            NodeLag(
                node,
                lag.group,
                lag.topic,
                lag.partition,
                lag.records,
                lag.seconds,
                lag.oldest_append_us,
                lag.floor,
                lag.end,
                lag.retrying,
                answer.applied_index,
            )
            for lag in answer.lags
            if lag.group in _NAMES
        ]


def as_reads(found: Iterable[NodeLag], at: float) -> list[LagRead]:
    """What nodes said, for the checker."""
    return [
        LagRead(
            lag.group, lag.topic, lag.partition, lag.node, lag.applied_index, lag.records, lag.oldest_us, at
        )
        for lag in found
    ]


def as_rest(found: Iterable[NodeLag]) -> list[FlowAtRest]:
    """Where nothing is left, that is all there is of a group in a partition."""
    return [
        FlowAtRest(
            node=lag.node,
            group=lag.group,
            topic=lag.topic,
            partition=lag.partition,
            floor=lag.floor,
            settled=[],
            retries=[],
            stamp_us=0,
            applied_index=lag.applied_index,
        )
        for lag in found
        if not lag.records and not lag.retrying
    ]


async def letters(bus: holdfast.Client) -> list[DeadLetter]:
    """All dead letters there ever were, as their headers say."""
    found = []
    async for record in bus.replay(DEAD, linearizable=True):
        plain = dead_letters.Plain(
            record.key or b"", record.value, record.timestamp_us, tuple(record.headers)
        )
        letter = dead_letters.read(plain)
        death = letter.death
        found.append(
            DeadLetter(
                topic=record.topic,
                partition=record.partition,
                offset=record.offset,
                value=record.value.decode(),
                group=death.group,
                origin_topic=death.topic,
                origin_partition=death.partition,
                origin_offset=death.offset,
                attempts=death.attempts,
                redrives=letter.redrives,
            )
        )
    return found


async def redriven(bus: holdfast.Client) -> list[Redriven]:
    """All that was published again, as its headers say."""
    found = []
    async for record in bus.replay(FEED, skip_redriven=False, linearizable=True):
        said = dict(record.headers)
        if REDRIVE_COUNT in said:
            found.append(
                Redriven(
                    topic=record.topic,
                    partition=record.partition,
                    offset=record.offset,
                    value=record.value.decode(),
                    group=said[REDRIVE_GROUP].decode(),
                    origin_topic=said[REDRIVE_TOPIC].decode(),
                    origin_partition=int(said[REDRIVE_PARTITION]),
                    origin_offset=int(said[REDRIVE_OFFSET]),
                    redrives=int(said[REDRIVE_COUNT]),
                )
            )
    return found
