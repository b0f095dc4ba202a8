"""Concurrent transactions share requests and log entries, and each succeeds or fails alone."""

from __future__ import annotations

import asyncio

import grpc
import pytest

import holdfast
from holdfast.client.publishing.ordered_commits import OrderedCommits
from holdfast.client.transport import shared_requests
from holdfast.client.transport.endpoint import Endpoint
from holdfast.cluster.delivery.settling.settling import Settling
from holdfast.errors import DeadlineExceededError, OutcomeUnknownError, SchemaError, UnknownTopicError
from holdfast.rpc.runtime.intake import Intake
from holdfast.rpc.services.publish.transact import MAX_SHARED
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2
from holdfast.v1.methods import EventBus
from tests.support.brokers import error_of, leader_first, single, three


@pytest.fixture(autouse=True)
def unmerged(monkeypatch):
    """Send each transaction as one that cannot merge, because only those share requests."""
    monkeypatch.setattr(OrderedCommits, "commit", lambda _, part: part.send())


@pytest.fixture
def sent(monkeypatch):
    """Collect the address and the number of writes of each request that carries any."""
    found = []

    def watched(send):
        def watch(endpoint, method, request, *more):
            if isinstance(request, bus_pb2.TransactManyRequest):
                found.append((endpoint.address, len(request.transactions)))
            elif isinstance(request, bus_pb2.TransactRequest | bus_pb2.PublishRequest):
                found.append((endpoint.address, 1))
            return send(endpoint, method, request, *more)

        return watch

    monkeypatch.setattr(Endpoint, "unary", watched(Endpoint.unary))
    monkeypatch.setattr(Endpoint, "stream", watched(Endpoint.stream))
    return found


@pytest.fixture
async def running(tmp_path):
    async with single(tmp_path) as (broker, client), holdfast.connect(broker.client_address) as bus:
        await broker.wait_level()
        await bus.create_topic("out", partitions=1)
        yield broker, client, bus


async def commit(bus, value=b"v", topic="out", **options):
    async with bus.transaction(**options) as tx:
        tx.publish(topic, value)
    return tx.result.acks[0].offset


async def stored(bus):
    return [record.value async for record in bus.replay("out", linearizable=True)]


def sizes(sent):
    return [size for _, size in sent]


async def test_transactions_share_bounded_requests_and_entries(running, sent):
    broker, _, bus = running
    values = [b"%d" % n for n in range(100)] + [bytes(20_000)]
    before = broker.bridge.progress.applied_index
    offsets = await asyncio.gather(*[commit(bus, value) for value in values])
    assert sizes(sent)[:3] == [1, 64, 36]
    assert dict(enumerate(await stored(bus))) == dict(zip(offsets, values, strict=True))
    assert broker.bridge.progress.applied_index - before < len(values) / 2


async def test_a_lone_transaction_waits_for_no_other(running, sent, monkeypatch):
    _, _, bus = running
    monkeypatch.setattr(shared_requests, "_LINGER_SECONDS", 3600)
    assert [await commit(bus) for _ in range(6)] == list(range(6))
    assert sizes(sent) == [1] * 6


async def test_transactions_behind_a_busy_request_leave_together_when_it_ends(running, sent, monkeypatch):
    _, _, bus = running
    monkeypatch.setattr(shared_requests, "_LINGER_SECONDS", 3600)
    admit, arrived, room = Intake.admit, asyncio.Event(), asyncio.Event()

    async def hold(*arguments, **options):
        arrived.set()
        await room.wait()
        return await admit(*arguments, **options)

    monkeypatch.setattr(Intake, "admit", hold)
    commits = [asyncio.create_task(commit(bus)) for _ in range(4)]
    await arrived.wait()
    for _ in range(3):
        commits.append(asyncio.create_task(commit(bus)))
        await bus.topic("out")
    room.set()
    await asyncio.gather(*commits)
    assert sizes(sent) == [4, 3]


async def test_the_test_bus_creates_the_topics_of_a_shared_request(sent):
    async with TestBus() as bus:
        assert await asyncio.gather(commit(bus, topic="a"), commit(bus, topic="b")) == [0, 0]
    assert sizes(sent) == [2]


async def test_each_transaction_fails_alone(running, sent):
    _, _, bus = running
    await bus.set_schema("out", {"type": "integer"})
    commits = [commit(bus, b"1"), commit(bus, b'"text"'), commit(bus, topic="missing"), commit(bus, b"2")]
    results = await asyncio.gather(*commits, return_exceptions=True)
    assert [type(result) for result in results] == [int, SchemaError, UnknownTopicError, int]
    assert sizes(sent)[0] == 4
    assert sorted(await stored(bus)) == [b"1", b"2"]


async def test_held_late_and_cancelled_transactions_leave_the_others_alone(running, sent, monkeypatch):
    _, _, bus = running
    await bus.create_topic("held")
    admit, room = Intake.admit, asyncio.Event()

    async def hold(intake, parts, *more, **options):
        if parts[0][0] == "held":
            await room.wait()
        return await admit(intake, parts, *more, **options)

    monkeypatch.setattr(Intake, "admit", hold)
    held, cancelled, late = [
        asyncio.create_task(commit(bus, topic="held", timeout=timeout)) for timeout in (30, 30, 0.1)
    ]
    assert await asyncio.create_task(commit(bus)) == 0
    assert sizes(sent) == [4]
    cancelled.cancel()
    with pytest.raises((DeadlineExceededError, OutcomeUnknownError)):
        await late
    assert not held.done()
    room.set()
    assert await held >= 0


async def test_a_transaction_that_is_cancelled_before_its_request_is_not_sent(running):
    _, _, bus = running
    first, *others = [asyncio.create_task(commit(bus, value)) for value in (b"a", b"b", b"c")]
    asyncio.get_running_loop().call_soon(first.cancel)
    await asyncio.gather(*others)
    assert sorted(await stored(bus)) == [b"b", b"c"]


async def test_a_broker_without_the_call_gets_single_transactions(running, sent, monkeypatch):
    _, _, bus = running
    monkeypatch.setattr(EventBus.TransactMany, "path", "/holdfast.v1.EventBus/Unknown")
    for _ in range(2):
        await asyncio.gather(commit(bus), commit(bus))
    assert sizes(sent) == [2, 1, 1, 1, 1]
    assert len(await stored(bus)) == 4


async def test_a_request_of_too_many_transactions_is_refused(running):
    _, client, _ = running
    request = bus_pb2.TransactManyRequest(transactions=[{}] * (MAX_SHARED + 1))
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await client.bus.TransactMany(request).read()
    assert error_of(caught.value)[2] == {"field": "transactions"}


async def test_a_call_begins_after_the_previous_commit_which_takes_one_entry(running):
    broker, _, bus = running
    await bus.create_topic("in", partitions=1)
    await bus.publish_many("in", [b"v"] * 20)
    results, indexes = [], []

    @bus.subscriber("in", group="g", semantics="exactly_once", concurrency=4)
    async def handle(record: holdfast.Record, tx: holdfast.Transaction) -> None:
        results.append(len(await stored(bus)))
        indexes.append(broker.bridge.progress.applied_index)
        tx.publish("out", record.value)
        if record.offset == 19:
            bus.stop()

    await bus.run()
    assert results == list(range(20))
    assert indexes[-1] - indexes[1] == 18


async def test_concurrent_calls_of_a_handler_share_commits_and_store_no_floors(running, sent, monkeypatch):
    _, _, bus = running
    await bus.create_topic("in", partitions=3)
    values = [b"%d" % n for n in range(100)]
    await bus.publish_many("in", values, values)
    floors, handled = [], set()
    monkeypatch.setattr(Settling, "floor", lambda *arguments: floors.append(arguments))

    @bus.subscriber("in", group="g", semantics="exactly_once", ordering="key", concurrency=16)
    async def handle(record: holdfast.Record, tx: holdfast.Transaction) -> None:
        tx.publish("out", record.value)
        handled.add(record.value)
        if len(handled) == len(values):
            bus.stop()

    await bus.run()
    assert sorted(await stored(bus)) == sorted(values)
    assert sum(sizes(sent)) < len(values) / 4
    assert floors == []


async def test_writes_go_to_the_leader_and_a_follower_relays_them_if_it_must(tmp_path, sent):
    async with three(tmp_path) as (brokers, clients):
        leader, follower, _ = [brokers[n].client_address for n in await leader_first(clients)]
        async with holdfast.connect(follower) as bus:
            await bus.create_topic("out", partitions=1, idempotency_ttl_ms=60_000)
            for _ in range(50):
                await commit(bus)
                if sent[-1] == (leader, 1):
                    break
            await bus.publish("out", b"v", idempotency_key="k")
            assert sent[-2:] == [(leader, 1)] * 2
        # Only the leader serves a transaction with delays.
        request = bus_pb2.TransactManyRequest()
        for name, topic in ((b"a", "out"), (b"b", "missing")):
            delays = [{"topic": topic, "delay_us": 1}]
            request.transactions.add(request={"transaction_id": name * 16, "delays": delays})
        call = clients[(await leader_first(clients))[1]].bus.TransactMany(request)
        results = {result.index: result async for response in call for result in response.results}
        assert results[0].response.delays
        assert b"UNKNOWN_TOPIC" in results[1].status


async def test_concurrent_delays_share_a_request(running, sent):
    _, _, bus = running
    await asyncio.gather(*[bus.publish_later("out", b"v", delay=3600) for _ in range(10)])
    assert (sizes(sent), len(await bus.delayed("out"))) == ([1, 9], 10)
