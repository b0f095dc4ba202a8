"""Tries to erase, forge and bypass the audit trail."""

from __future__ import annotations

import asyncio
import getpass
import socket
from contextlib import suppress

import grpc
import pytest

import holdfast
from holdfast.cli.commands.recover import recover
from holdfast.cluster.state.retention import plan_trims
from holdfast.errors import (
    InvalidArgumentError,
    OffsetOutOfRangeError,
    PermissionDeniedError,
    UnknownBrokerError,
)
from holdfast.rpc.access.audit_retention import frame_trim
from holdfast.rpc.node.caller import Port
from holdfast.v1 import bus_pb2, cluster_pb2
from tests.support.secure import AUTHORITY, client
from tests.support.secure_clients import REQUIRED, forge_letter, secured
from tests.support.waiting import eventually

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

TRAIL = "holdfast.audit"


async def test_only_an_administrator_changes_or_deletes_the_trail(tmp_path):
    async with secured(tmp_path) as cluster:
        keeper = await cluster.as_("keeper", "manage topic:*", f"manage {TRAIL}")
        await keeper.create_topic("orders")
        for change in (keeper.update_topic(TRAIL, retention_ms=1), keeper.delete_topic(TRAIL)):
            with pytest.raises(PermissionDeniedError, match="only an administrator may change or delete it"):
                await change
        assert not (await cluster.admin.check_access("keeper", "manage", TRAIL)).allowed
        await cluster.admin.delete_topic(TRAIL)
        [record] = await cluster.trail()
        assert (record["identity"], record["action"]) == ("admin", "delete topic")


async def test_changes_of_a_named_replay_are_in_the_trail_and_need_manage_on_its_group(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders")
        await cluster.admin.publish("orders", b"1")
        await cluster.admin.create_group("billing", holdfast.GroupDefinition(topics="orders"))
        await cluster.admin.seek_group("billing", "orders", "latest")
        keeper = await cluster.as_("keeper", "manage group:billing")
        worker = await cluster.as_("worker", "consume *")
        await keeper.start_replay("fix", "billing", start="earliest", rate=5)
        for change in (worker.pause_replay, worker.resume_replay, worker.cancel_replay):
            with pytest.raises(PermissionDeniedError):
                await change("fix")
        await keeper.pause_replay("fix")
        await keeper.resume_replay("fix", rate=7)
        await keeper.cancel_replay("fix")
        records = [each for each in await cluster.trail() if each["identity"] == "keeper"]
    assert [(each["action"], each["target"]) for each in records] == [
        (f"{verb} replay", "replay:fix") for verb in ("start", "pause", "resume", "cancel")
    ]
    assert (records[0]["details"]["definition"]["group"], records[2]["details"]["rate"]) == ("billing", 7)


async def test_actions_on_stuck_records_and_schedules_are_in_the_trail(tmp_path):
    async with secured(tmp_path) as cluster:
        admin = cluster.admin
        for topic in ("t", "dead"):
            await admin.create_topic(topic, partitions=1)
        await admin.publish_many("t", [b"0", b"1"])
        await admin.set_schedule("s", "t", b"tick", every=3600)
        await admin.create_group(
            "g", holdfast.GroupDefinition(topics="t", ordering="none", dead_letter="dead")
        )
        async with admin.join("g") as member:
            records = aiter(member)
            for _ in range(2):
                await (await anext(records)).park()
        keeper = await cluster.as_("keeper", "manage group:g", "manage topic:t")
        await keeper.retry_record("g", "t[0]@0")
        await keeper.dead_letter_record("g", "t[0]@0")
        await keeper.discard_record("g", "t[0]@1")
        for change in (keeper.pause_schedule, keeper.run_schedule, keeper.resume_schedule):
            await change("s")
        assert [each.value async for each in admin.dead_letters("dead")] == [b"0"]
        assert [each.value async for each in admin.replay("t", start=2, end=3, follow=True)] == [b"tick"]
        actions = [each["action"] for each in await cluster.trail() if each["identity"] == "keeper"]
    assert actions[:3] == ["retry record", "dead-letter record", "discard record"]
    assert actions[3:] == ["pause schedule", "run schedule", "resume schedule"]


async def test_each_change_of_a_schema_is_in_the_trail(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders")
        for _ in range(2):
            await cluster.admin.set_schema("orders", {"description": "x" * 100_000})
        await cluster.admin.delete_schema("orders")
        assert [each["action"] for each in await cluster.trail()][1:] == ["set schema", "delete schema"]


async def test_recover_is_in_the_trail(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders")
    await asyncio.to_thread(recover, tmp_path / "data", yes=True)
    (tmp_path / "again").mkdir()
    (tmp_path / "data").rename(tmp_path / "again" / "data")
    async with secured(tmp_path / "again") as cluster:
        await cluster.topics("later")
        records = await cluster.trail()
    assert [each["action"] for each in records] == ["create topic", "recover", "create topic"]
    assert records[1]["details"]["user"] == getpass.getuser()


@pytest.mark.parametrize("auth", [REQUIRED, {"trial": True}, {}], ids=["required", "trial", "open"])
async def test_no_client_writes_to_the_trail(tmp_path, auth):
    async with secured(tmp_path, auth=auth) as cluster:
        admin = cluster.admin
        await cluster.topics("orders", "dead")
        await admin.create_group("auditors", holdfast.GroupDefinition(topics=[TRAIL]))
        await forge_letter(admin, "dead", group="auditors", origin=TRAIL)
        before = await cluster.trail()

        async def transact():
            async with admin.transaction() as tx:
                tx.publish(TRAIL, b"x")

        for write in (
            lambda: admin.publish(TRAIL, b"x"),
            transact,
            lambda: admin.publish_later(TRAIL, b"x", delay=0),
            lambda: admin.set_schedule("s", TRAIL, b"x", every=1),
            lambda: admin.redrive_dead_letters("dead", to=TRAIL),
            lambda: admin.create_group("g", holdfast.GroupDefinition(topics=["orders"], dead_letter=TRAIL)),
        ):
            with pytest.raises(PermissionDeniedError, match="only the brokers write"):
                await asyncio.wait_for(write(), 20)
        for outputs in ({"to": TRAIL}, {"to": "dead", "dead_letter": TRAIL}):
            with pytest.raises(InvalidArgumentError, match="a route cannot append to"):
                await admin.set_route("r", "orders", **outputs)
        raw = client(cluster.broker, Port.CERTIFICATE, AUTHORITY.issue_client("admin"))
        definition = bus_pb2.GroupDefinition(topics=["orders"], dead_letter_topic=TRAIL)
        with pytest.raises(grpc.aio.AioRpcError, match="only the brokers write"):
            await raw.bus.Receive(bus_pb2.ReceiveRequest(group="polled", definition=definition), timeout=20)
        stream = raw.bus.Subscribe(timeout=20)
        start = bus_pb2.SubscribeStart(group="joined", protocol=2, member_id="m", definition=definition)
        await stream.write(bus_pb2.SubscribeRequest(start=start))
        with pytest.raises(grpc.aio.AioRpcError, match="only the brokers write"):
            await stream.read()
        await raw.close()
        result = await admin.redrive_dead_letters("dead")
        assert (result.redriven, result.refused) == (0, 1)
        assert await cluster.trail() == before


@pytest.mark.parametrize("limit", ["retention_ms", "retention_bytes"])
async def test_a_retention_removes_everything_but_the_changes_of_the_trail(tmp_path, limit):
    async with secured(tmp_path, maintenance={"interval_ms": 50}) as cluster:
        await cluster.topics("before")
        await cluster.admin.update_topic(TRAIL, retention_ms=10**9)
        await cluster.topics("between")
        await cluster.admin.update_topic(TRAIL, **{limit: 1})
        await cluster.topics("after")

        async def is_trimmed():
            with suppress(OffsetOutOfRangeError):  # Retention may overtake the replay.
                return [each["target"] for each in await cluster.trail()] == [f"topic:{TRAIL}"] * 2

        async with asyncio.timeout(20):
            await eventually(is_trimmed)
        with cluster.broker.store.read() as reader:
            later = plan_trims(reader, 1 << 62)
            assert [frame_trim(reader, op) for op in later] == [[]]  # The two records do not circle.


async def test_a_change_of_members_is_recorded_before_it_starts_and_when_it_ends_badly(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders")
        with pytest.raises(UnknownBrokerError):
            await cluster.admin.remove_broker("n9")
        raw = client(cluster.broker, Port.CERTIFICATE, AUTHORITY.issue_client("admin"))

        async def wait_for(action):
            await eventually(cluster.trail, lambda trail: trail[-1]["action"] == action)

        # The new broker's address never answers, so the call lasts until it is cancelled.
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = f"127.0.0.1:{silent.getsockname()[1]}"
            new = cluster_pb2.NewBroker(node_id="n2", client_address=address, peer_address=address)
            call = raw.cluster.AddBrokers(cluster_pb2.AddBrokersRequest(brokers=[new]), timeout=30)
            await wait_for("add brokers: started")
            call.cancel()
            await wait_for("add brokers: interrupted")
        await raw.close()
        _, started, failed, _, interrupted = await cluster.trail()
        assert (started["action"], failed["action"]) == ("remove broker: started", "remove broker: failed")
        assert "not a member" in failed["details"]["error"]
        assert (interrupted["identity"], interrupted["details"]["brokers"][0]["node_id"]) == ("admin", "n2")


async def test_a_token_is_in_neither_the_trail_nor_the_data_directory(tmp_path):
    async with secured(tmp_path) as cluster:
        secret = (await cluster.admin.create_token("shop")).split("_", 2)[2]
        assert secret not in str(await cluster.trail())
    stored = b"".join(file.read_bytes() for file in (tmp_path / "data").rglob("*") if file.is_file())
    assert b"shop" in stored
    assert secret.encode() not in stored


async def test_a_decision_is_recorded_even_if_it_changes_no_row(tmp_path):
    async with secured(tmp_path) as cluster:
        bus, archive = cluster.admin, tmp_path / "archive"
        await cluster.topics("orders", "copies")
        await bus.set_archive(archive)
        await bus.create_group("billing", holdfast.GroupDefinition(topics=["orders"]))
        await bus.set_route("copy", "orders", to="copies")
        before = len(await cluster.trail())
        for _ in range(2):
            await bus.set_archive(archive)
            await bus.cancel_delayed("orders", "by a program")
            await bus.set_archive(archive, lost=True)
            await bus.set_archive(archive, take_over=True)
            await bus.seek_group("billing", "orders", "earliest")
            await bus.seek_route("copy", "earliest")
            await bus.publish_later("orders", b"x", delay=600, name="by a person")
            for _ in range(2):
                await bus.cancel_delayed("orders", "by a person", audit=True)
        actions = ["set archive", "set archive", "seek group", "seek route", "cancel delayed record"]
        assert [each["action"] for each in (await cluster.trail())[before:]] == 2 * actions
