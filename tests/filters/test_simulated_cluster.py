"""Filtered groups on three brokers in virtual time: Receive and FindRecord."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import grpc
import pytest

from holdfast import Condition, GroupDefinition
from holdfast.cluster.levels import LATEST
from holdfast.errors import GroupConflictError
from holdfast.v1 import bus_pb2, groups_pb2
from tests.support.sim_stage import OPTIONS, Stage

EU = "headers.region == 'eu'"


def play(story):
    stage = Stage(level=LATEST)
    process = stage.program()
    channel = process.channel(stage.front.endpoints[0])

    def call(path, request, kind):
        method = channel.unary_unary(f"/holdfast.v1.{path}", type(request).SerializeToString, kind.FromString)
        return method(request, timeout=30.0)

    async def main():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("t")
            await story(bus, call)

    try:
        stage.run(main(), process, 200.0)
    finally:
        stage.front.close()


def receive(call):
    definition = bus_pb2.GroupDefinition(topics=["t"], where=EU)
    request = bus_pb2.ReceiveRequest(group="g", definition=definition, max_records=9, wait_ms=1_000)
    return call("EventBus/Receive", request, bus_pb2.ReceiveResponse)


def put(call, **fields):
    request = groups_pb2.PutGroupRequest(name="g", definition={"topics": ["t"], **fields})
    return call("Groups/PutGroup", request, groups_pb2.Group)


def test_receive_gets_matches_and_an_update_of_a_released_client_keeps_the_filter():
    async def story(bus, call):
        for region in ("us", "eu", "us"):
            await bus.publish("t", region.encode(), headers={"region": region})
        assert [each.record.offset for each in (await receive(call)).records] == [1]
        await asyncio.sleep(0.2)  # Nobody waits for skipped records, so they are stored a moment later.
        kept = await put(call, max_unacked=1_000_000, ack_timeout_ms=9_000)
        assert (kept.definition.where, kept.definition.ack_timeout_ms) == (EU, 9_000)
        assert [each.caveat for each in (await bus.find_record("t", 0, 0)).groups] == ["filtered"]
        with pytest.raises(grpc.aio.AioRpcError, match="column 5"):
            await put(call, where="key = 'a'")
        assert (await bus.put_group("g", GroupDefinition(topics="t", where=""))).definition.where is None

    play(story)


def test_a_definition_that_was_read_can_be_put_back_without_its_filter():
    async def story(bus, _):
        read = (await bus.create_group("g", GroupDefinition(topics="t", where=EU))).definition
        changed = (await bus.put_group("g", replace(read, where=""))).definition
        assert changed == replace(read, where=None, on_filter_error=None, max_unacked=50_000)
        with pytest.raises(GroupConflictError, match="has no filter, but the caller asks for the filter"):
            await bus.create_group("g", read)

    play(story)


def test_a_condition_and_its_text_with_line_breaks_around_it_are_the_same_filter():
    async def story(bus, _):
        for where in (Condition(EU), f"\n    {EU}\n"):
            assert (
                await bus.create_group("g", GroupDefinition(topics="t", where=where))
            ).definition.where == EU

    play(story)
