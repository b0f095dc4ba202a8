"""Grants and tokens of real clusters: calls that last or are passed on, and callers who pose as others."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from holdfast.common import tokens
from holdfast.rpc.node.caller import Port
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.services.consume.replay import ReplayService
from holdfast.v1 import (
    access_pb2,
    access_pb2_grpc,
    bus_pb2,
    cluster_pb2,
    groups_pb2,
    groups_pb2_grpc,
    topics_pb2,
)
from tests.support.brokers import Client, publish_request
from tests.support.brokers import single as plain_single
from tests.support.secure import AUTHORITY, BILLING, client, single, three
from tests.support.waiting import eventually

from .access_calls import AUTH, Admin, grant, make_groups, refused

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


def bearer(text: str) -> tuple[tuple[str, str], ...]:
    return (("authorization", f"Bearer {text}"),)


@pytest.mark.quick
async def test_a_token_authenticates_its_caller(tmp_path: Path) -> None:
    async with single(tmp_path, auth=AUTH) as broker:
        admin, caller, plain = Admin(broker), client(broker, Port.TLS), client(broker, Port.PLAIN)
        await admin.client.create_topic()
        await admin.allow("shop publish t")
        text = await admin.token("shop", note="of the web shop")
        request = publish_request([b"1"])
        assert (await caller.bus.Publish(request, timeout=10, metadata=bearer(text))).acks[0].count == 1

        async def said(shown: str) -> str:
            code, words = await refused(caller.bus.Publish(request, timeout=10, metadata=bearer(shown)))
            assert code == "UNAUTHENTICATED"
            return words

        token_id = text.split("_")[1]
        assert "was cut off" in await said(text[:-1])
        assert "has another secret" in await said(text[:-2] + ("xx" if text[-2:] != "xx" else "yy"))
        assert "is of another cluster" in await said(tokens.make())
        code, words = await refused(plain.bus.Publish(request, timeout=10, metadata=bearer(text)))
        assert (code, f"token {token_id} was sent in plain text" in words) == ("UNAUTHENTICATED", True)
        assert text not in words
        soon = await admin.token("shop", expires_at_us=time.time_ns() // 1000 + 300_000)
        await eventually(
            lambda: refused(
                caller.bus.Publish(publish_request([b"1"], "none"), timeout=10, metadata=bearer(soon))
            ),
            lambda found: "has expired" in found[1],
            interval=0.05,
        )
        await admin.revoke(text)
        assert "was revoked" in await said(text)
        for each in (admin.client, caller, plain):
            await each.close()


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[list[Broker]]:
    async with three(tmp_path, auth=AUTH) as brokers:
        yield brokers


def lasting(caller: Client, member_id: str, **more: Any) -> dict[str, Any]:
    """Calls that go on until somebody ends them."""
    member = bus_pb2.SubscribeStart(group="g", protocol=2, member_id=member_id, credits=10)
    return {
        "replay": caller.bus.Replay(bus_pb2.ReplayRequest(topic="t", follow=True), **more),
        "subscribe": caller.bus.Subscribe(_once(bus_pb2.SubscribeRequest(start=member)), **more),
        "receive": caller.bus.Receive(bus_pb2.ReceiveRequest(group="r", wait_ms=60_000), **more),
    }


async def _once(request: Any) -> AsyncIterator[Any]:
    yield request
    await asyncio.Event().wait()


async def until_open(calls: dict[str, Any], brokers: list[Broker]) -> None:
    """Return when the calls are being served."""
    await calls["replay"].read()
    await calls["subscribe"].read()
    groups = groups_pb2_grpc.GroupsStub(calls["channel"])
    request = groups_pb2.GetGroupRequest(name="r")
    await eventually(lambda: groups.GetGroup(request, timeout=10), lambda group: group.members)


@pytest.mark.parametrize("end", ["revoked", "expired", "disallowed"])
async def test_open_calls_end_on_every_broker(cluster: list[Broker], end: str) -> None:
    admin = Admin(cluster[0])
    await make_groups(admin)
    await admin.allow("shop consume *")
    expires = time.time_ns() // 1000 + 4_000_000 if end == "expired" else 0
    text = await admin.token("shop", expires_at_us=expires)
    clients = [client(broker, Port.TLS) for broker in cluster]
    calls = [lasting(each, f"m{i}", metadata=bearer(text)) for i, each in enumerate(clients)]
    for each in calls:
        await until_open(each | {"channel": admin.client.channel}, cluster)
    if end == "revoked":
        await admin.revoke(text)
    elif end == "disallowed":
        await admin.disallow("shop consume *")
    else:
        await asyncio.sleep(max(0.0, expires / 1e6 - time.time()))
    ending = asyncio.gather(*(refused(call) for each in calls for call in each.values()))
    # The brokers need about ten ticks of this loop. A stall of any length counts as one tick.
    for _ in range(50):
        await asyncio.wait([ending], timeout=0.1)
    assert ending.done()
    expected = "PERMISSION_DENIED" if end == "disallowed" else "UNAUTHENTICATED"
    assert [refusal[0] for refusal in ending.result()] == [expected] * 9
    for each in (admin.client, *clients):
        await each.close()


async def test_members_are_cut_off_when_their_group_gains_a_forbidden_topic(tmp_path: Path) -> None:
    async with single(tmp_path, auth=AUTH) as broker:
        admin, billing = Admin(broker), client(broker, Port.CERTIFICATE, BILLING)
        await make_groups(admin)
        await admin.client.create_topic("secret")
        await admin.allow("billing consume g", "billing consume t")
        start = bus_pb2.SubscribeStart(group="g", protocol=2, member_id="m", credits=10)
        call = billing.bus.Subscribe(_once(bus_pb2.SubscribeRequest(start=start)))
        await call.read()
        waiting = asyncio.ensure_future(
            refused(billing.bus.Receive(bus_pb2.ReceiveRequest(group="g", wait_ms=60_000)))
        )
        groups = groups_pb2_grpc.GroupsStub(admin.client.channel)
        await eventually(
            lambda: groups.GetGroup(groups_pb2.GetGroupRequest(name="g"), timeout=10),
            lambda found: len(found.members) >= 2,
        )
        wider = groups_pb2.PutGroupRequest(
            name="g", definition=bus_pb2.GroupDefinition(topics=["t", "secret"])
        )
        await groups.PutGroup(wider, timeout=10)
        async with asyncio.timeout(30):
            for code, words in (await refused(call), await waiting):
                assert (code, words[:31]) == ("PERMISSION_DENIED", "billing may not consume secret;")
        for each in (admin.client, billing):
            await each.close()


async def test_a_reader_that_does_not_read_is_ended_too(tmp_path: Path) -> None:
    async with single(tmp_path, auth=AUTH) as broker:
        admin, caller = Admin(broker), client(broker, Port.TLS)
        await admin.client.create_topic()
        for _ in range(20):
            await admin.client.publish(b"x" * 900_000)
        await admin.allow("shop consume t")
        text = await admin.token("shop")
        call = caller.bus.Replay(bus_pb2.ReplayRequest(topic="t", follow=True), metadata=bearer(text))
        await call.read()
        services = broker._services
        assert services is not None
        assert services[ReplayService].active == 1
        await admin.revoke(text)
        async with asyncio.timeout(30):
            await eventually(lambda: not services[ReplayService].active)
        assert (await refused(call))[0] == "UNAUTHENTICATED"
        for each in (admin.client, caller):
            await each.close()


async def test_forwarded_calls_keep_their_caller(cluster: list[Broker]) -> None:
    admin = Admin(cluster[0])
    await make_groups(admin)
    await admin.allow("billing consume group:r")
    for broker in cluster:
        billing = client(broker, Port.CERTIFICATE, BILLING)
        receive = bus_pb2.ReceiveRequest(group="r")
        code, words = await refused(billing.bus.Receive(receive, timeout=20))
        assert (code, words[:26]) == ("PERMISSION_DENIED", "billing may not consume t;")
        await admin.allow("billing consume t")
        assert not (await billing.bus.Receive(receive, timeout=20)).records
        await admin.disallow("billing consume t")
        await billing.close()
    await admin.client.close()


async def test_a_client_cannot_forge_the_forwarded_caller(cluster: list[Broker]) -> None:
    """A client with a broker's name sends the metadata in which brokers forward the caller."""
    admin = Admin(cluster[0])
    forged = (
        ("holdfast-forwarded-by", "n1"),
        ("holdfast-caller", "admin"),
        ("holdfast-caller-known-by", "certificate"),
    )
    request = topics_pb2.CreateTopicRequest(name="t")
    for of, port in ((AUTHORITY.issue_client("n1"), Port.CERTIFICATE), (None, Port.TLS), (None, Port.PLAIN)):
        caller = client(cluster[1], port, of)
        code, _ = await refused(caller.topics.CreateTopic(request, timeout=10, metadata=forged))
        assert code == ("UNAUTHENTICATED" if of is None else "PERMISSION_DENIED")
        await caller.close()
    await admin.client.close()


async def test_lists_show_only_names_that_the_caller_has_a_grant_for(tmp_path: Path) -> None:
    async with single(tmp_path, auth=AUTH) as broker:
        admin, billing = Admin(broker), client(broker, Port.CERTIFICATE, BILLING)
        await make_groups(admin)
        await admin.client.create_topic("orders.eu")
        await admin.allow("billing publish orders.*", "billing consume group:r")
        topics = (await billing.topics.ListTopics(topics_pb2.ListTopicsRequest(), timeout=10)).topics
        stub = groups_pb2_grpc.GroupsStub(billing.channel)
        groups = (await stub.ListGroups(groups_pb2.ListGroupsRequest(), timeout=10)).groups
        lags = (await stub.GetLag(groups_pb2.GetLagRequest(), timeout=10)).lags
        assert [topic.name for topic in topics] == ["orders.eu"]
        assert [group.name for group in groups] == ["r"]
        assert {lag.group for lag in lags} <= {"r"}
        own = await access_pb2_grpc.AccessStub(billing.channel).ListGrants(
            access_pb2.ListGrantsRequest(identity="billing"), timeout=10
        )
        assert [each.pattern for each in own.grants] == ["group:r", "orders.*"]
        stranger = client(broker, Port.TLS)
        status = await stranger.cluster.GetStatus(cluster_pb2.GetStatusRequest(), timeout=10)
        assert status.members[0].client_address == broker.address_of(Port.TLS)
        assert not status.version
        for each in (admin.client, billing, stranger):
            await each.close()


async def test_the_audit_trail_records_each_change_and_its_caller(tmp_path: Path) -> None:
    async with single(tmp_path, auth=AUTH) as broker:
        admin, caller = Admin(broker), client(broker, Port.TLS)
        await admin.allow("shop manage shop.*", "shop consume *")
        text = await admin.token("shop")
        made = topics_pb2.CreateTopicRequest(name="shop.orders", partitions=2, if_not_exists=True)
        for _ in range(2):  # the second one changes nothing
            await caller.topics.CreateTopic(made, timeout=10, metadata=bearer(text))
        groups = groups_pb2_grpc.GroupsStub(caller.channel)
        group = groups_pb2.PutGroupRequest(
            name="shop.g", definition=bus_pb2.GroupDefinition(topics=["shop.orders"])
        )
        await groups.PutGroup(group, timeout=10, metadata=bearer(text))
        seek = groups_pb2.SeekGroupRequest(name="shop.g", topic="shop.orders", to={"latest": True})
        await groups.SeekGroup(seek, timeout=10, metadata=bearer(text))
        joined = bus_pb2.ReceiveRequest(
            group="shop.h", definition=bus_pb2.GroupDefinition(topics=["shop.orders"])
        )
        await caller.bus.Receive(joined, timeout=20, metadata=bearer(text))
        delete = topics_pb2.DeleteTopicRequest(name="shop.orders")
        await caller.topics.DeleteTopic(delete, timeout=10, metadata=bearer(text))
        await admin.revoke(text)
        await admin.client.cluster.RaiseLevel(cluster_pb2.RaiseLevelRequest(), timeout=10)
        records = [json.loads(value) for value in await admin.client.replay("holdfast.audit")]
        told = [(each["identity"], each["known_by"], each["action"], each["target"]) for each in records]
        token_id = text.split("_")[1]
        assert told == [
            ("admin", "certificate", "allow", "identity:shop"),
            ("admin", "certificate", "add token", f"token:{token_id}"),
            ("shop", "token", "create topic", "topic:shop.orders"),
            ("shop", "token", "define group", "group:shop.g"),
            ("shop", "token", "seek group", "group:shop.g"),
            ("shop", "token", "define group", "group:shop.h"),
            ("shop", "token", "delete topic", "topic:shop.orders"),
            ("admin", "certificate", "revoke token", f"token:{token_id}"),
            ("admin", "certificate", "raise feature level: started", "cluster"),
            ("admin", "certificate", "raise feature level", "cluster"),
        ]
        assert records[0]["details"]["grants"][0] == {
            "identity": "shop",
            "action": "manage",
            "pattern": "shop.*",
        }
        assert records[2]["details"]["partitions"] == 2
        assert records[2]["token"] == token_id
        assert "secret" not in json.dumps(records)
        code, words = await refused(
            admin.client.bus.Publish(publish_request([b"1"], "holdfast.audit"), timeout=10)
        )
        assert (code, words) == ("PERMISSION_DENIED", "only the brokers write to holdfast.audit")
        for each in (admin.client, caller):
            await each.close()


async def test_the_first_change_of_a_new_cluster_is_audited(tmp_path: Path) -> None:
    async with single(tmp_path, auth=AUTH) as broker:
        admin = Admin(broker)
        await admin.client.create_topic("first")
        assert json.loads((await admin.client.replay("holdfast.audit"))[0])["target"] == "topic:first"
        await admin.client.close()


async def test_a_groups_manager_may_redrive_and_discard_its_dead_letters(tmp_path: Path) -> None:
    async with single(tmp_path, auth=AUTH) as broker:
        admin, billing = Admin(broker), client(broker, Port.CERTIFICATE, BILLING)
        for name in ("t", "dead"):
            await admin.client.create_topic(name)
        definition = bus_pb2.GroupDefinition(
            topics=["t"], dead_letter_topic="dead", retry=bus_pb2.RetryPolicy(max_attempts=1)
        )
        await admin.allow("billing consume t", "billing manage group:g", "billing consume group:g")
        groups, own = (groups_pb2_grpc.GroupsStub(each.channel) for each in (admin.client, billing))
        await groups.PutGroup(groups_pb2.PutGroupRequest(name="g", definition=definition), timeout=10)

        async def let_one_die() -> None:
            received = await billing.bus.Receive(
                bus_pb2.ReceiveRequest(group="g", wait_ms=20_000), timeout=30
            )
            nack = bus_pb2.FailedRecord(token=received.records[0].token, kind=bus_pb2.NACK_KIND_REJECT)
            await billing.bus.Settle(bus_pb2.SettleRequest(nacks=[nack]), timeout=20)

        async def last(call: Any) -> Any:
            return [message async for message in call][-1]

        await admin.client.publish(b"1")
        await let_one_die()
        redrive = groups_pb2.RedriveRequest(topic="dead")
        assert (await last(own.RedriveDeadLetters(redrive, timeout=30))).redriven == 1
        await let_one_die()
        assert (
            await last(own.DiscardDeadLetters(groups_pb2.DiscardRequest(topic="dead"), timeout=30))
        ).discarded == 1
        records = [json.loads(value) for value in await admin.client.replay("holdfast.audit")]
        assert [(each["identity"], each["action"], each["details"]) for each in records[-2:]] == [
            ("billing", "redrive dead letters", {"to": "", "records": 1, "groups": ["g"]}),
            ("billing", "discard dead letters", {"records": 1, "groups": ["g"]}),
        ]
        for each in (admin.client, billing):
            await each.close()


async def test_a_plain_cluster_has_no_trail(tmp_path: Path) -> None:
    async with plain_single(tmp_path) as (_, caller):
        topics = (await caller.topics.ListTopics(topics_pb2.ListTopicsRequest(), timeout=10)).topics
        assert [topic.name for topic in topics] == ["t"]


async def test_the_last_administrator_stays(tmp_path: Path) -> None:
    async with single(tmp_path) as broker:
        admin = Admin(broker)
        await admin.allow("admin manage *")
        code, words = await refused(
            admin.access.Disallow(
                access_pb2.DisallowRequest(grants=[grant("admin", "manage", "*")]), timeout=10
            )
        )
        assert (code, "nobody could manage the cluster" in words) == ("FAILED_PRECONDITION", True)
        await admin.allow("other manage *")
        await admin.disallow("admin manage *")
        await admin.client.close()


async def test_answers_are_explained(tmp_path: Path) -> None:
    async with single(tmp_path, auth=AUTH) as broker:
        admin = Admin(broker)
        await admin.allow("billing publish orders.*")

        async def check(**fields: Any) -> access_pb2.CheckAccessResponse:
            return await admin.access.CheckAccess(access_pb2.CheckAccessRequest(**fields), timeout=10)

        publish, manage = access_pb2.ACTION_PUBLISH, access_pb2.ACTION_MANAGE
        yes = await check(identity="billing", action=publish, resource="orders.eu")
        assert (yes.allowed, yes.by.pattern) == (True, "orders.*")
        no = await check(identity="billing", action=publish, resource="refunds")
        assert not no.allowed
        assert no.explanation.endswith("holdfast auth allow billing publish topic:refunds")
        own = await check(action=manage, resource="*")
        assert (own.identity, own.allowed) == ("admin", True)
        assert "auth.admins" in own.explanation
        who = await check()
        assert who.explanation == "the caller is admin, by a certificate"
        await admin.client.close()
