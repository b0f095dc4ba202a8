"""Finding brokers and leaders, repeating calls, and what failures become."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import grpc
import pytest
from google.rpc import error_details_pb2, status_pb2

import holdfast
from holdfast.client.options import ClientOptions
from holdfast.client.transport.backoff import Backoff
from holdfast.client.transport.broker_search import BrokerSearch
from holdfast.client.transport.connection import Connection, Tries
from holdfast.client.transport.effects import REAL
from holdfast.client.transport.failures import from_rpc
from holdfast.errors import (
    ClosedError,
    DeadlineExceededError,
    HoldfastError,
    InternalError,
    InvalidArgumentError,
    NoLeaderError,
    OutcomeUnknownError,
    OverloadedError,
    StorageError,
    StorageFullError,
    TopicExistsError,
    UnavailableError,
    UnknownTopicError,
)
from holdfast.v1.cluster_pb2 import ROLE_LEADER, ClusterStatus, GetStatusRequest
from holdfast.v1.methods import Cluster
from tests.support.fake_bus import FakeCluster
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    "options",
    [
        {"linger_ms": -1},
        {"batch_bytes": 0},
        {"batch_bytes": 1 << 30},
        {"max_in_flight": 9},
        {"max_buffered_bytes": 0},
        {"timeout": 0},
        {"compression": "lz4"},
        {"when_refused": "drop"},
        {"retry_budget": 1.5},
        {"breaker_failures": -1},
    ],
)
def test_wrong_options(options: dict[str, object]) -> None:
    with pytest.raises(InvalidArgumentError, match=next(iter(options))):
        holdfast.connect("a:1", **options)  # type: ignore[arg-type]


async def test_the_client_discovers_all_brokers_from_one_endpoint() -> None:
    async with FakeCluster(3) as cluster, holdfast.connect(cluster.endpoints[1]) as bus:
        cluster.leader = 2
        await bus.create_topic("t")
        await bus.publish("t", b"x")
        statuses = await bus.statuses()
        assert set(statuses) == set(cluster.endpoints)
        assert [s.role for s in statuses.values() if isinstance(s, holdfast.ClusterInfo)].count("leader") == 1
        await cluster.nodes[0].stop()
        statuses = await bus.statuses()
        assert isinstance(statuses[cluster.endpoints[0]], UnavailableError)


async def test_an_idle_client_follows_changes_of_the_brokers() -> None:
    async with FakeCluster(3) as cluster:
        first, second, third = cluster.nodes
        cluster.nodes = [first]
        effects = replace(REAL, look_seconds=0.02)
        connection = Connection(cluster.endpoints, ClientOptions(), effects)
        await connection.start()
        async with asyncio.timeout(20):
            for members in ([first, second, third], [first, third]):
                cluster.nodes = members
                while {found.address for found in connection.endpoints} != set(cluster.endpoints):
                    await asyncio.sleep(0.01)
            # All that it began with are gone.
            await first.stop()
            cluster.nodes, cluster.leader = [third], 0
            assert (await connection.leader(20)).address == third.address
        await connection.close()
        cluster.nodes = [first, second, third]


async def test_discovery_can_be_switched_off() -> None:
    async with FakeCluster(2) as cluster, holdfast.connect(cluster.endpoints[1], discover=False) as bus:
        await bus.create_topic("t")
        await bus.publish("t", b"x")  # a follower: it forwards
        assert list(await bus.statuses()) == [cluster.endpoints[1]]


async def test_calls_are_retried_on_another_broker() -> None:
    async with FakeCluster(2) as cluster, holdfast.connect(cluster.endpoints) as bus:
        cluster.call_faults.extend([NoLeaderError("no"), OutcomeUnknownError("?"), UnavailableError("no")])
        await bus.create_topic("t")
        await cluster.nodes[0].stop()
        assert (await bus.topic("t")).name == "t"
        await cluster.nodes[0].start()
        await cluster.nodes[1].stop()
        assert (await bus.topic("t")).name == "t"


async def test_calls_end_with_the_last_failure() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("connected")
        cluster.call_faults.extend([NoLeaderError("still none")] * 1000)
        with pytest.raises(NoLeaderError, match="still none"):
            await bus.topic("t", timeout=1.0)
        cluster.call_faults.clear()
        with pytest.raises(UnknownTopicError):
            await bus.topic("t")


async def test_create_topic_succeeds_if_an_earlier_uncertain_try_created_the_topic() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("t", partitions=2)
        cluster.call_faults.append(TopicExistsError("exists"))
        with pytest.raises(TopicExistsError):
            await bus.create_topic("t", partitions=2)
        cluster.call_faults.extend([OutcomeUnknownError("?"), TopicExistsError("exists")])
        assert (await bus.create_topic("t", partitions=2)).partitions == 2
        cluster.call_faults.extend([OutcomeUnknownError("?"), TopicExistsError("exists")])
        with pytest.raises(TopicExistsError):
            await bus.create_topic("t", partitions=3)


async def test_the_call_after_a_storage_error_goes_to_another_broker() -> None:
    async with FakeCluster(2) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("t")
        damaged = bus._connected.address
        cluster.call_faults.append(StorageError("a row is damaged"))
        with pytest.raises(StorageError):
            await bus.create_topic("u")
        await bus.create_topic("u")
        assert bus._connected.address != damaged


async def test_the_search_for_a_leader_raises_when_there_is_none() -> None:
    async with FakeCluster(2) as cluster:
        connection = Connection(cluster.endpoints, ClientOptions())
        await connection.start()
        first = await connection.leader(20)
        assert first.address == cluster.endpoints[0]
        assert not await connection.newer_leader(cluster.term)
        cluster.move_leader()
        async with asyncio.timeout(20):
            await eventually(lambda: connection.newer_leader(cluster.term - 1), interval=0.05)
        await asyncio.gather(*[node.stop() for node in cluster.nodes])
        with pytest.raises(NoLeaderError):
            await connection.leader(0.1)
        await connection.close()


async def test_a_broker_that_does_not_answer_is_given_more_time() -> None:
    """It gets to each call, given up or not: a new one every moment would hold up the next."""
    given: list[float] = []
    late = grpc.aio.AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED, grpc.aio.Metadata(), grpc.aio.Metadata())

    async def unary(_: object, __: object, timeout: float) -> ClusterStatus:
        given.append(timeout)
        if len(given) < 5:
            raise late
        return ClusterStatus(role=ROLE_LEADER, term=1)

    endpoint = Mock(address="a:1", unary=unary, explain=AsyncMock(return_value=UnavailableError("late")))
    search = BrokerSearch([endpoint], lambda status: status.term == 1, lambda _: [], lambda: 0.0)
    assert await search.result(20.0) is endpoint
    assert given == [4.0, 8.0, 16.0, 16.0, 16.0]


async def test_the_check_for_a_newer_leader_can_skip_the_silent_leader() -> None:
    async with FakeCluster(2) as cluster:
        connection = Connection(cluster.endpoints, ClientOptions())
        await connection.start()
        leader, term = cluster.endpoints[0], cluster.term
        assert await connection.newer_leader(term - 1)
        assert not await connection.newer_leader(term - 1, besides=leader)
        cluster.move_leader()
        assert await connection.newer_leader(term, besides=leader)
        await connection.close()


async def test_a_waiting_call_gets_closed_error_when_the_client_closes() -> None:
    async def follow(bus: holdfast.Client, begun: asyncio.Event) -> None:
        async for _ in bus.replay("t", follow=True):
            begun.set()

    async with FakeCluster(1) as cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("t")
            await bus.publish("t", b"x")
            begun = asyncio.Event()
            waits = asyncio.create_task(follow(bus, begun))
            await begun.wait()
        with pytest.raises(ClosedError):
            await waits


async def test_a_call_that_close_interrupts_has_an_uncertain_outcome() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        connection = Connection("127.0.0.1:1", ClientOptions())
        connection._endpoint(f"127.0.0.1:{silent.getsockname()[1]}")
        tries = Tries()
        calls = [
            asyncio.create_task(connection.attempt(Cluster.GetStatus, GetStatusRequest(), 20, tries))
            for _ in range(2)
        ]
        await asyncio.sleep(0)
        calls[0].cancel()
        await connection.close()
        with pytest.raises(asyncio.CancelledError):
            await calls[0]
        with pytest.raises(ClosedError):
            await calls[1]
        assert tries.uncertain


def test_backoff_grows_is_bounded_and_jittered() -> None:
    backoff = Backoff(0.01, 0.1, jitter=lambda: 1.0)
    assert [round(backoff.delay(), 3) for _ in range(6)] == [0.01, 0.02, 0.04, 0.08, 0.1, 0.1]
    backoff.reset()
    assert backoff.delay(UnavailableError("gone", retry_after_ms=50)) == pytest.approx(0.05)
    assert backoff.delay(UnavailableError("gone", retry_after_ms=60_000)) == pytest.approx(0.1)
    assert Backoff(0.01, 0.1, jitter=lambda: 0.0).delay() == pytest.approx(0.005)
    backoff.reset()
    gone = UnavailableError("gone")
    assert backoff.after(gone) == 0.0
    assert backoff.after(gone) == pytest.approx(0.05)


def test_backoff_obeys_a_brokers_retry_delay_up_to_a_bound() -> None:
    for jitter, most in ((0.0, 1.0), (1.0, 1.5)):
        backoff = Backoff(0.01, 0.1, jitter=lambda jitter=jitter: jitter)
        assert backoff.after(OverloadedError("full", retry_after_ms=2_000)) == pytest.approx(2 * most)
        assert backoff.delay(StorageFullError("full", retry_after_ms=500)) == pytest.approx(0.5 * most)
        # What one broker says must not silence a client for good.
        assert backoff.delay(OverloadedError("full", retry_after_ms=1 << 31)) == pytest.approx(30 * most)


def failure(
    code: grpc.StatusCode, reason: str = "", domain: str = "holdfast", retry: bool = False
) -> HoldfastError:
    status = status_pb2.Status(code=code.value[0], message="text")
    if reason:
        info = error_details_pb2.ErrorInfo(reason=reason, domain=domain, metadata={"a": "b"})
        status.details.add().Pack(info)
    if retry:
        delay = error_details_pb2.RetryInfo()
        delay.retry_delay.FromMilliseconds(70)
        status.details.add().Pack(delay)
    trailing = grpc.aio.Metadata(("x", "y"), ("grpc-status-details-bin", status.SerializeToString()))
    return from_rpc(grpc.aio.AioRpcError(code, grpc.aio.Metadata(), trailing, "text"), "a:1")


def test_grpc_errors_map_to_holdfast_errors() -> None:
    found = failure(grpc.StatusCode.NOT_FOUND, "UNKNOWN_TOPIC")
    assert isinstance(found, UnknownTopicError)
    assert (found.message, found.metadata, found.retriable) == ("text", {"a": "b"}, False)
    found = failure(grpc.StatusCode.UNAVAILABLE, "NO_LEADER", retry=True)
    assert isinstance(found, NoLeaderError)
    assert found.retry_after_ms == 70
    # Of a newer broker: what matters is whether it may be tried again.
    assert isinstance(failure(grpc.StatusCode.UNAVAILABLE, "MOON_PHASE", retry=True), UnavailableError)
    assert isinstance(failure(grpc.StatusCode.ABORTED, "MOON_PHASE"), InternalError)
    # Of gRPC itself: the last of its words says it.
    text = "failed to connect to all addresses; last error: UNKNOWN: ipv4:1.2.3.4:1: Connection refused"
    nothing = grpc.aio.Metadata()
    refused = from_rpc(grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, nothing, nothing, text), "b:1")
    assert refused.message == "broker b:1 is not reachable: Connection refused"
    unknown = grpc.aio.AioRpcError(grpc.StatusCode.UNIMPLEMENTED, nothing, nothing, "Method not found!")
    assert "runs an older release" in from_rpc(unknown, "b:1").message
    # Of somebody else: the code decides.
    assert isinstance(failure(grpc.StatusCode.UNAVAILABLE, "X", domain="proxy"), UnavailableError)
    assert isinstance(failure(grpc.StatusCode.DEADLINE_EXCEEDED), DeadlineExceededError)
    assert isinstance(failure(grpc.StatusCode.DATA_LOSS), InternalError)
    broken = grpc.aio.Metadata(("grpc-status-details-bin", b"\xff"))
    error = grpc.aio.AioRpcError(grpc.StatusCode.CANCELLED, grpc.aio.Metadata(), broken, None)
    assert isinstance(from_rpc(error, "a:1"), UnavailableError)
