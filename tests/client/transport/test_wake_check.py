"""A process that wakes up checks its connections, and does not wait for keepalive."""

import asyncio
import time
from contextlib import asynccontextmanager, suppress

from holdfast import Client
from holdfast.client.options import ClientOptions
from holdfast.client.transport import wake_check
from holdfast.client.transport.effects import Effects
from tests.support.fake_bus import FakeCluster
from tests.support.waiting import eventually


@asynccontextmanager
async def router(target):
    """Give the address of a relay to ``target``, and its connections; one that is removed goes silent."""
    known, writers, tasks = set(), [], []

    async def copy(reader, writer, connection):
        with suppress(ConnectionError):
            while data := await reader.read(65_536):
                if connection in known:
                    writer.write(data)

    async def accept(reader, writer):
        host, port = target.split(":")
        far_reader, far_writer = await asyncio.open_connection(host, port)
        known.add(writer)
        writers.extend((writer, far_writer))
        tasks.append(asyncio.gather(copy(reader, far_writer, writer), copy(far_reader, writer, writer)))

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as server:
        try:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", known
        finally:
            for writer in writers:
                writer.transport.abort()
            await asyncio.gather(*tasks)


async def test_a_connection_that_was_dropped_during_a_sleep_is_replaced(monkeypatch, caplog, client_count):
    monkeypatch.setattr(wake_check, "_TICK_SECONDS", 0.01)
    monkeypatch.setattr(wake_check, "_SLEEP_SECONDS", 600)
    slept_us = 0
    effects = Effects(wall_us=lambda: time.time_ns() // 1_000 + slept_us)
    async with (
        FakeCluster() as cluster,
        router(cluster.nodes[0].address) as (address, connections),
        Client(address, ClientOptions(discover=False), effects) as bus,
    ):
        await bus.create_topic("t")
        await bus.publish("t", b"before")
        connections.clear()
        slept_us = 3_600_000_000
        await bus.publish("t", b"after")
        assert "after this process slept for 36" in caplog.text
        assert client_count("holdfast.client.wake_reconnects") >= 1
        assert cluster.values("t") == [[b"before", b"after"]]


async def test_a_connection_that_a_broker_has_closed_is_replaced_before_the_next_call(monkeypatch):
    monkeypatch.setattr(wake_check, "_TICK_SECONDS", 0.01)
    async with (
        FakeCluster() as cluster,
        router(cluster.nodes[0].address) as (address, connections),
        Client(address, ClientOptions(discover=False), Effects(look_seconds=3600)),
    ):
        (first,) = connections
        first.transport.abort()
        await eventually(lambda: len(connections) == 2)
