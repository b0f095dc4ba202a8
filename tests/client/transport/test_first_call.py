"""One address stands for several brokers, and some of its connections lead to a dead one."""

import asyncio
from contextlib import asynccontextmanager, closing, suppress

import grpc
import pytest

import holdfast
from holdfast.client.transport import first_call
from holdfast.errors import UnavailableError
from holdfast.v1 import cluster_pb2


async def carry(reader, writer):
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)


@asynccontextmanager
async def service(*fates, answer_after=0.0):
    """Balance connections as a Service does: each meets the next fate, and later ones reach the broker."""
    connections = []

    async def status(request, context):
        await asyncio.sleep(answer_after)
        return cluster_pb2.ClusterStatus(node_id="n1").SerializeToString()

    async def relay(reader, writer):
        fate = fates[len(connections)] if len(connections) < len(fates) else "served"
        connections.append(asyncio.current_task())
        with closing(writer), suppress(OSError):
            if fate == "silent":
                await reader.read()
            elif fate == "served":
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
                await asyncio.gather(carry(reader, far_writer), carry(far_reader, writer))

    methods = {"GetStatus": grpc.unary_unary_rpc_method_handler(status)}
    broker = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("holdfast.v1.Cluster", methods)])
    port = broker.add_insecure_port("127.0.0.1:0")
    await broker.start()
    try:
        async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", connections
    finally:
        await broker.stop(None)
        for connection in connections:
            connection.cancel()
        await asyncio.gather(*connections, return_exceptions=True)


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr(first_call, "_NEXT_CONNECTION_SECONDS", 0.03)


@pytest.mark.parametrize("fate", ["silent", "closed"])
async def test_a_survey_is_not_ended_by_connections_to_a_dead_broker(quick, fate):
    async with service(fate, fate, fate) as (address, _):
        health = await holdfast.connect(address, context="").cluster_health(timeout=5)
    assert [broker.node_id for broker in health.brokers] == ["n1"]


async def test_a_client_opens_and_keeps_the_connection_that_answered(quick):
    # gRPC alone would wait two seconds for each silent connection.
    async with (
        service("silent", "silent", "silent") as (address, connections),
        holdfast.connect(address, context="", connect_timeout=5) as bus,
    ):
        made = len(connections)
        await bus.cluster_health(timeout=1.5)
        assert len(connections) == made


async def test_a_slow_broker_gets_no_further_connections(quick):
    async with service(answer_after=0.45) as (address, connections):
        await holdfast.connect(address, context="").cluster_health(timeout=5)
    # A busy machine may need several intervals for the first handshake.
    assert len(connections) < 10


async def test_the_number_of_connections_is_bounded():
    async with service(*["closed"] * 100) as (address, connections):
        with pytest.raises(UnavailableError, match="no broker answers"):
            await holdfast.connect(address, context="").cluster_health(timeout=5)
    assert len(connections) < 100
