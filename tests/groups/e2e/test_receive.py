"""Receive and Settle: consuming by plain calls, as programs in any language do."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import grpc
import msgspec
import pytest

from holdfast.rpc.services.consume.receive import MAX_RECORDS, MAX_TOKENS, MAX_WAIT_MS
from holdfast.rpc.services.consume.receive_tokens import decode
from holdfast.v1 import bus_pb2, bus_pb2_grpc, cluster_pb2, groups_pb2, groups_pb2_grpc, records_pb2
from tests.support.brokers import Client, single, three

KEYED = bus_pb2.GroupDefinition(topics=["t"], ordering=bus_pb2.ORDERING_KEY)


class Worker:
    """A function, a cron job: each call stands alone."""

    def __init__(self, channel: grpc.aio.Channel, definition: bus_pb2.GroupDefinition | None = None) -> None:
        self.bus = bus_pb2_grpc.EventBusStub(channel)
        self.definition = definition or bus_pb2.GroupDefinition(topics=["t"])

    async def receive(self, records: int = 10, wait_ms: int = 5_000, **fields: Any) -> dict[bytes, str]:
        """Values and tokens."""
        request = bus_pb2.ReceiveRequest(
            group="g", max_records=records, wait_ms=wait_ms, definition=self.definition, **fields
        )
        answer = await self.bus.Receive(request, timeout=20)
        return {received.record.value: received.token for received in answer.records}

    async def settle(self, *acks: str, **said: Any) -> list[tuple[str, str]]:
        """What was refused, and why."""
        answer = await self.bus.Settle(bus_pb2.SettleRequest(acks=acks, **said), timeout=20)
        return [(refused.token, refused.error.reason) for refused in answer.refused]


@pytest.mark.quick
async def test_settled_records_are_not_received_again(tmp_path: Path) -> None:
    async with single(tmp_path) as (_, client):
        worker = Worker(client.channel)
        waiting = asyncio.create_task(worker.receive())
        await client.publish(b"a")
        first = await waiting
        assert list(first) == [b"a"]
        await client.publish(b"b")
        assert await worker.settle(*first.values()) == []
        second = await worker.receive()
        assert list(second) == [b"b"]
        assert await worker.settle(*second.values(), *first.values()) == [], "once more is harmless"
        assert await worker.receive(wait_ms=0) == {}


async def test_receive_without_waiting_returns_the_available_records(tmp_path: Path) -> None:
    async with single(tmp_path) as (_, client):
        await client.publish(b"a")
        assert list(await Worker(client.channel).receive(wait_ms=0)) == [b"a"]


async def test_a_repeated_request_id_gets_the_same_records(tmp_path: Path) -> None:
    async with single(tmp_path) as (_, client):
        for value in (b"a", b"b", b"c"):
            await client.publish(value)
        worker = Worker(client.channel)
        first = await worker.receive(2, request_id="one")
        assert await worker.receive(2, request_id="one") == first
        assert list(first) == [b"a", b"b"]
        assert await worker.settle(*first.values()) == []
        assert list(await worker.receive(2, request_id="two")) == [b"c"]


async def test_callers_share_a_group_with_members(tmp_path: Path) -> None:
    """Two calls have records at once; nobody is given what another one has."""
    async with single(tmp_path) as (_, client):
        for number in range(20):
            await publish(client, b"%d" % number, b"%d" % number)
        worker = Worker(client.channel, KEYED)
        taken = await asyncio.gather(*(worker.receive(5) for _ in range(4)))
        assert sorted(value for each in taken for value in each) == sorted(b"%d" % n for n in range(20))


async def test_invalid_calls_are_refused_with_a_reason(tmp_path: Path) -> None:
    async with single(tmp_path) as (_, client):
        bus = bus_pb2_grpc.EventBusStub(client.channel)

        async def refused(call: Any) -> str:
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await call
            return f"{caught.value.code().name}: {caught.value.details()}"

        async def receive(**fields: Any) -> str:
            return await refused(bus.Receive(bus_pb2.ReceiveRequest(**{"group": "g", **fields}), timeout=20))

        assert "no group 'g'" in await receive()
        assert "group" in await receive(group="no/name")
        assert "max_records" in await receive(max_records=MAX_RECORDS + 1)
        assert "wait_ms" in await receive(wait_ms=MAX_WAIT_MS + 1)
        assert "request_id" in await receive(request_id="x" * 65)
        for semantics in (bus_pb2.SEMANTICS_EXACTLY_ONCE, bus_pb2.SEMANTICS_AT_MOST_ONCE):
            name = f"semantics-{semantics}"
            definition = bus_pb2.GroupDefinition(topics=["t"], semantics=semantics)
            assert "serves at least once" in await receive(group=name, definition=definition)
        await Worker(client.channel).receive(wait_ms=0)
        assert "GROUP_CONFLICT" not in await receive(definition=KEYED)
        assert "ordering" in await receive(definition=KEYED)
        many = bus_pb2.SettleRequest(acks=["x"] * (MAX_TOKENS + 1))
        assert "up to 10000" in await refused(bus.Settle(many, timeout=20))


async def test_a_malformed_token_is_refused_alone(tmp_path: Path) -> None:
    async with single(tmp_path) as (_, client):
        await client.publish(b"a")
        worker = Worker(client.channel)
        (token,) = (await worker.receive()).values()
        malformed = ["", "x", "é", "A" * 5_000]
        refused = await worker.settle(
            *malformed[:2], token, nacks=[{"token": malformed[2]}], extensions=[{"token": malformed[3]}]
        )
        assert refused == [(text, "INVALID_ARGUMENT") for text in malformed]
        lag = await groups_pb2_grpc.GroupsStub(client.channel).GetLag(
            groups_pb2.GetLagRequest(group="g", linearizable=True), timeout=20
        )
        assert sum(each.records for each in lag.lags) == 0


def of_another_leader(token: str) -> str:
    """The token as it is when its lease is not known any more."""
    return msgspec.structs.replace(decode(token), session="ff.1").encode()


async def test_abandoned_settle_calls_do_not_disturb_later_calls(tmp_path: Path) -> None:
    async with single(tmp_path) as (_, client):
        for number in range(60):
            await publish(client, b"%d" % number, b"%d" % number)
        worker = Worker(client.channel, KEYED)
        taken = await worker.receive(50)
        late = [bus_pb2.SettleRequest(acks=[of_another_leader(token)]) for token in taken.values()]
        calls = [worker.bus.Settle(request, timeout=0.001 * (at % 10 + 1)) for at, request in enumerate(late)]
        await asyncio.gather(*calls, return_exceptions=True)
        assert await worker.settle(*taken.values()) == []
        rest = await worker.receive(50)
        assert len(rest) == 10
        assert await worker.settle(*rest.values()) == []


async def test_as_many_tokens_as_allowed_are_settled_at_once(tmp_path: Path) -> None:
    async with single(tmp_path) as (_, client):
        await client.publish(b"a")
        worker = Worker(client.channel)
        taken = await worker.receive()
        assert await worker.settle(*(taken[b"a"],) * MAX_TOKENS) == []
        await client.publish(b"b")
        assert list(await worker.receive()) == [b"b"]


async def test_tokens_of_a_deleted_or_recreated_group_are_refused(tmp_path: Path) -> None:
    """A token of a deleted group must not fail the acks of other groups."""
    async with single(tmp_path) as (_, client):
        await publish(client, b"a", b"a")
        worker = Worker(client.channel, KEYED)
        groups = groups_pb2_grpc.GroupsStub(client.channel)
        token = (await worker.receive())[b"a"]
        old = of_another_leader(token)
        other = bus_pb2.ReceiveRequest(group="other", definition=KEYED, wait_ms=5_000)
        there = (await worker.bus.Receive(other, timeout=20)).records[0].token
        assert await worker.settle(nacks=[bus_pb2.FailedRecord(token=old)]) == [(old, "LEASE_EXPIRED")]

        await worker.settle(nacks=[bus_pb2.FailedRecord(token=token, kind=bus_pb2.NACK_KIND_RELEASE)])
        delete = groups_pb2.DeleteGroupRequest(name="g")
        await retried(groups.DeleteGroup, delete, code=grpc.StatusCode.FAILED_PRECONDITION)  # it has members
        assert await worker.settle(old, there) == [(old, "UNKNOWN_GROUP")]
        assert list(await worker.receive()) == [b"a"]
        assert await worker.settle(old) == [(old, "FENCED")]


async def test_waiting_receive_calls_fail_as_unavailable_on_a_leader_change(tmp_path: Path) -> None:
    async with three(tmp_path) as (brokers, clients):
        leader = next(
            n for n, broker in enumerate(brokers) if broker.bridge.progress.leader_id == f"n{n + 1}"
        )
        worker = Worker(clients[leader].channel)
        calls = [asyncio.create_task(worker.receive(wait_ms=MAX_WAIT_MS)) for _ in range(5)]
        await asyncio.wait(calls, timeout=0.5)
        await clients[leader].cluster.TransferLeadership(cluster_pb2.TransferLeadershipRequest(), timeout=20)
        for call in calls:
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await call
            assert caught.value.code() is grpc.StatusCode.UNAVAILABLE


async def test_tokens_outlive_a_change_of_leader(tmp_path: Path) -> None:
    async with three(tmp_path) as (brokers, clients):
        for number in range(3):
            await clients[0].publish(b"%d" % number)
        leader = next(
            n for n, broker in enumerate(brokers) if broker.bridge.progress.leader_id == f"n{n + 1}"
        )
        there = Worker(clients[(leader + 1) % 3].channel)
        taken = await there.receive(2)
        assert len(taken) == 2
        await brokers[leader].stop()
        rest = await retried(there.settle, *taken.values())
        assert rest == []
        last = await retried(there.receive)
        assert not last.keys() & taken.keys()
        assert len(last) == 1


async def publish(client: Client, value: bytes, key: bytes) -> None:
    records = [records_pb2.Record(key=key, value=value)]
    await client.bus.Publish(bus_pb2.PublishRequest(topic="t", records=records), timeout=10)


async def retried(call: Any, *arguments: Any, code: grpc.StatusCode = grpc.StatusCode.UNAVAILABLE) -> Any:
    """Call again while the answer is this one: there is no leader, say."""
    for _ in range(200):
        try:
            return await call(*arguments)
        except grpc.aio.AioRpcError as error:
            if error.code() is not code:
                raise
            await asyncio.sleep(0.05)
    raise AssertionError(f"still {code.name}")
