"""Following replays leave a real follower that is cut off or frozen, also behind a load balancer."""

import asyncio
import itertools
from contextlib import AsyncExitStack, closing, suppress
from functools import partial

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.v1.peer_pb2 import Hello
from tests.support.console import next_event, serve
from tests.support.waiting import eventually

pytestmark = pytest.mark.not_with_secure("its forwarders read the brokers' plain handshakes")


async def forwarder(stack, addresses, is_cut=lambda first_bytes: False):
    """Pass connections to the addresses in turn, and return the address at which they are accepted."""
    turns = itertools.cycle(addresses)

    async def copy(source, sink, first):
        with suppress(OSError), closing(sink):
            while data := await source.read(1 << 16):
                if not is_cut(first):
                    sink.write(data)

    async def forward(reader, writer):
        with suppress(OSError, asyncio.CancelledError), closing(writer):
            if not is_cut(first := await reader.read(1 << 16)):
                far_reader, far_writer = await asyncio.open_connection(*next(turns).split(":"))
                far_writer.write(first)
                await asyncio.gather(copy(reader, far_writer, first), copy(far_reader, writer, first))

    server = stack.enter_context(closing(await asyncio.start_server(forward, "127.0.0.1", 0)))
    return f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


@pytest.fixture
def cut_off():
    return set()


@pytest.fixture
async def cluster(tmp_path, cut_off):
    """Run three brokers whose links drop all traffic of those in ``cut_off``, whichever side has dialled."""

    def is_cut(target, hello):
        names = [Hello(node_id=each).SerializeToString() for each in cut_off]
        return target in cut_off or any(name in hello for name in names)

    async with AsyncExitStack() as stack:
        made, members = LocalCluster(tmp_path, secure=False), []
        for node_id, broker in made.brokers.items():
            peer = await forwarder(stack, [broker.peer_address], partial(is_cut, node_id))
            members.append(f"{node_id}={broker.client_address}/{peer}")
        for broker in made.brokers.values():
            broker.env["HOLDFAST_MEMBERS"] = ",".join(members)
        stack.push(made)
        await asyncio.to_thread(made.start)
        yield made


@pytest.mark.parametrize("fault", ["cut off", "frozen"])
async def test_readers_leave_a_failed_follower_within_five_seconds(cluster, cut_off, fault, caplog):
    leader = await asyncio.to_thread(cluster.wait_leader)
    victim, other = (each for each in cluster.brokers if each != leader)
    addresses = [cluster.brokers[each].endpoint for each in (victim, other, leader)]
    seen = [[], [], [], []]

    async def follow(bus, source, values):
        async for record in bus.replay(source, follow=True):
            values.append(record.value)

    async def follow_by_http(http, values):
        async with http.stream("GET", "/v1/topics/t/records?follow=true") as response:
            lines = response.aiter_lines()
            while True:
                if "data" in (event := await next_event(lines)):
                    values.append(event["data"]["value"].encode())

    def follow_blocking(values):
        with holdfast.connect_sync(addresses[0]) as bus, closing(bus.replay("t", follow=True)) as records:
            while len(values) < 2:
                values.append(records.next(timeout=20).value)

    async with AsyncExitStack() as stack:
        balanced = await forwarder(stack, addresses)
        writer = await stack.enter_async_context(holdfast.connect(addresses[2]))
        await writer.create_topic("t")
        await writer.publish("t", b"before", key="k")
        direct = await stack.enter_async_context(holdfast.connect(addresses[0]))
        outside = await stack.enter_async_context(holdfast.connect(balanced, discover=False))
        table = await stack.enter_async_context(direct.table("t"))
        http = await stack.enter_async_context(serve(addresses[0]))
        blocking = asyncio.ensure_future(asyncio.to_thread(follow_blocking, seen[0]))
        stack.callback(asyncio.create_task(follow(direct, ["t"], seen[1])).cancel)
        stack.callback(asyncio.create_task(follow(outside, "t", seen[2])).cancel)
        stack.callback(asyncio.create_task(follow_by_http(http, seen[3])).cancel)
        await eventually(lambda: all(seen))
        if fault == "cut off":
            cut_off.add(victim)
        else:
            cluster.brokers[victim].pause()
        async with asyncio.timeout(5):
            await writer.publish("t", b"after", key="k")
            await eventually(lambda: seen == [[b"before", b"after"]] * 4 and table["k"] == b"after")
        await blocking
    assert caplog.text.count("so replays use another one") == 4
