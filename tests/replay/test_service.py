"""Replays at a broker that is behind the others for a moment."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.log import slices
from holdfast.cluster.results import Completed, Progress, Role
from holdfast.errors import NoLeaderError, OffsetOutOfRangeError, OverloadedError, UnknownPartitionError
from holdfast.records import encode_batch
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.clock import SystemClock
from holdfast.rpc.services.consume.replay import ReplayService
from holdfast.rpc.settings import Delivery
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.rpc_fakes import FakeEngine, make_node

START = Progress(1, 1, 1, Role.FOLLOWER, "n2", visible_index=1)


class Context:
    def time_remaining(self) -> float | None:
        return None

    def peer(self) -> str:
        return "reader"


class Behind(FakeEngine):
    """What is proposed here is committed, and applied only when the leader is asked where the log ends."""

    answers = True

    def read_barrier(self, token: object, deadline: float) -> None:
        if self.answers:
            self.release()
            super().read_barrier(token, deadline)
        else:
            self.barriers += 1
            error = NoLeaderError("no leader")
            self.bridge.deliver((Completed(token, None, error, 0),), self.progress())

    def progress(self, *changed: Any) -> Progress:
        leader = "n2" if self.answers else None
        return msgspec.structs.replace(super().progress(*changed), role=Role.FOLLOWER, leader_id=leader)


class Follower:
    """One topic; records 0 to 4 have been applied, 5 to 9 are on their way."""

    def __init__(self, loop: Any) -> None:
        bridge = EngineBridge(loop, SystemClock(), START)
        self.engine = Behind(bridge)
        bridge.attach(self.engine)
        create = log_pb2.CreateTopicOp(name="t", partitions=1)
        self.engine.propose(encode_op(log_pb2.Op(create_topic=create)), loop.create_future(), 0)
        self._append(loop, 0)
        self.engine.hold = True
        self._append(loop, 5)
        self.service = ReplayService(make_node(self.engine))

    def _append(self, loop: Any, first: int) -> None:
        times = range(first, first + 5)
        blob = encode_batch([b"%d" % n for n in times], timestamps_us=list(times))
        append = log_pb2.AppendOp(topic_id=1)
        append.batches.add(count=5, length=len(blob), min_timestamp_us=times[0], max_timestamp_us=times[-1])
        self.engine.propose(encode_op(log_pb2.Op(append=append), [blob]), loop.create_future(), 0)

    async def replay(self, **request: Any) -> list[bus_pb2.ReplayResponse]:
        asked = bus_pb2.ReplayRequest(topic="t", **request)
        context: Any = Context()
        return [bus_pb2.ReplayResponse.FromString(raw) async for raw in self.service.replay(asked, context)]

    async def offsets(self, **request: Any) -> list[int]:
        return [record.offset for message in await self.replay(**request) for record in message.records]


@pytest.fixture
async def follower() -> Follower:
    return Follower(asyncio.get_running_loop())


async def test_a_replay_beyond_max_replays_is_refused_until_another_ends(follower: Follower) -> None:
    follower.service = ReplayService(make_node(follower.engine, delivery=Delivery(max_replays=1)))
    context: Any = Context()
    async with aclosing(follower.service.replay(bus_pb2.ReplayRequest(topic="t"), context)) as running:
        await anext(running)
        with pytest.raises(OverloadedError, match="1 replays are running"):
            await follower.offsets()
    assert await follower.offsets() == list(range(10))


async def test_a_replay_on_a_lagging_replica_reaches_the_end_of_the_log(follower: Follower) -> None:
    messages = await follower.replay()
    assert [record.offset for message in messages for record in message.records] == list(range(10))
    assert not any(message.unconfirmed for message in messages)


async def test_a_replay_reads_by_column_after_its_first_long_run(follower: Follower, monkeypatch) -> None:
    join = Mock(wraps=slices.join_by_column)
    monkeypatch.setattr(slices, "join_by_column", join)
    monkeypatch.setattr(slices, "LONG_RUN", 4)
    for first in range(10, 60, 5):
        follower._append(asyncio.get_running_loop(), first)
    # Each message has one slice, so only the replay can tell that a run goes on.
    follower.service._settings = replace(follower.service._settings, max_rows_per_read=4)
    assert await follower.offsets() == list(range(60))
    assert [call.args[1].base_offset for call in join.call_args_list] == [20, 40]


async def test_a_following_replay_reads_once_for_each_append(follower: Follower, monkeypatch) -> None:
    read = Mock(wraps=follower.service._next_message)
    monkeypatch.setattr(follower.service, "_next_message", read)
    loop, request = asyncio.get_running_loop(), bus_pb2.ReplayRequest(topic="t", follow=True)
    context: Any = Context()
    async with aclosing(follower.service.replay(request, context)) as running:
        await anext(running)
        for first in (10, 15, 20):
            follower._append(loop, first)
            loop.call_soon(follower.engine.release)
            assert bus_pb2.ReplayResponse.FromString(await anext(running)).records[0].offset == first
    assert read.call_count == 4


async def test_a_replay_goes_on_where_another_replica_stopped(follower: Follower) -> None:
    assert await follower.offsets(start=bus_pb2.Position(offset=8)) == [8, 9]


async def test_a_replica_serves_an_end_offset_from_another_replica(follower: Follower) -> None:
    ends = bus_pb2.PartitionOffsets(offsets={0: 9})
    assert await follower.offsets(end=bus_pb2.Position(offsets=ends)) == list(range(9))


async def test_reads_without_a_leader_continue_and_are_marked_unconfirmed(follower: Follower) -> None:
    follower.engine.answers = False
    for _ in range(3):
        messages = await follower.replay()
        assert [record.offset for message in messages for record in message.records] == list(range(5))
        assert all(message.unconfirmed for message in messages)
    assert follower.engine.barriers == 1, "only the first one waits for a leader"
    with pytest.raises(NoLeaderError, match="this broker may be behind"):
        await follower.offsets(start=bus_pb2.Position(offset=8))
    with pytest.raises(NoLeaderError):
        await follower.offsets(linearizable=True)


async def test_an_offset_outside_the_log_is_refused_permanently(follower: Follower) -> None:
    with pytest.raises(OffsetOutOfRangeError):
        await follower.offsets(start=bus_pb2.Position(offset=11))
    follower.engine.answers = False
    with pytest.raises(OffsetOutOfRangeError):
        await follower.offsets(start=bus_pb2.Position(offset=-1))


async def test_a_window_of_time_is_resumed_from_progress(follower: Follower) -> None:
    """By offsets alone the lower bound would be lost: an event may come later than others after it."""
    await follower.replay()
    window = {"start": bus_pb2.Position(time_us=3), "end": bus_pb2.Position(time_us=9)}
    whole = await follower.offsets(**window)
    assert whole == [3, 4, 5, 6, 7, 8]
    for seen in range(11):
        rest = await follower.offsets(**window, resume=bus_pb2.PartitionOffsets(offsets={0: seen}))
        assert rest == [offset for offset in whole if offset >= seen]
    with pytest.raises(OffsetOutOfRangeError):
        await follower.offsets(**window, resume=bus_pb2.PartitionOffsets(offsets={0: 11}))
    with pytest.raises(UnknownPartitionError):
        await follower.offsets(**window, resume=bus_pb2.PartitionOffsets(offsets={7: 0}))
