"""Channels to brokers: names that point elsewhere, and proxies that are none of their business."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import closing, suppress

import grpc
import pytest

from holdfast.chaos.ports import free_ports
from holdfast.client.transport.effects import open_channel
from holdfast.rpc.forwarding.broker_channels import insecure_channel
from tests.client.name_server import NameServer

PATH = "/test.Broker/Call"

Open = Callable[[str], grpc.aio.Channel]


@pytest.fixture(params=["client", "follower"])
def connect(request: pytest.FixtureRequest) -> Open:
    if request.param == "follower":
        return insecure_channel
    return lambda address: open_channel(address, None)


@pytest.fixture
async def port() -> AsyncIterator[int]:
    """A server on 127.0.0.1."""

    async def answer(raw: bytes, _: object) -> bytes:
        return raw

    server = grpc.aio.server(options=[("grpc.so_reuseport", 0)])
    handlers = {"Call": grpc.unary_unary_rpc_method_handler(answer)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test.Broker", handlers),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield port
    await server.stop(None)


async def call(channel: grpc.aio.Channel, seconds: float) -> bytes:
    answer: bytes = await channel.unary_unary(PATH)(b"hello", timeout=seconds, wait_for_ready=True)
    return answer


async def test_a_broker_is_found_under_its_new_address(connect: Open, port: int) -> None:
    async with NameServer() as names:
        names.addresses = ["127.0.0.2"]  # nobody listens there
        channel = connect(names.target(port))
        with pytest.raises(grpc.aio.AioRpcError):
            await channel.unary_unary(PATH)(b"hello", timeout=10)
        names.addresses = ["127.0.0.1"]
        async with asyncio.timeout(15):  # gRPC alone looks again after 30 s
            assert await call(channel, 15) == b"hello"
        await channel.close()


async def test_proxies_are_ignored(connect: Open, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("no_proxy", "no_grpc_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    for name in ("http_proxy", "https_proxy", "grpc_proxy"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{free_ports(1)[0]}")
    channel = connect(f"127.0.0.1:{port}")
    assert await call(channel, 10) == b"hello"
    await channel.close()


async def test_a_distant_broker_is_reached(connect: Open, port: int) -> None:
    """TCP, TLS and HTTP/2 take three round trips. With 250 ms each, the first answer comes this late."""

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await asyncio.sleep(0.75)
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(carry(reader, far_writer), carry(far_reader, writer))

    server = await asyncio.start_server(relay, "127.0.0.1", 0)
    async with server, connect(f"127.0.0.1:{server.sockets[0].getsockname()[1]}") as channel:
        assert await call(channel, 10) == b"hello"
