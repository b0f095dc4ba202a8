"""Tries to read or write a topic through groups and dead letters, without a grant on the topic."""

from __future__ import annotations

import asyncio

import grpc
import pytest

import holdfast
from holdfast import DeadLetterFilter
from holdfast.errors import PermissionDeniedError
from holdfast.rpc.access import open_calls
from holdfast.rpc.node.caller import Port
from holdfast.v1 import bus_pb2
from tests.support.secure import AUTHORITY, client
from tests.support.secure_clients import forge_letter, secured
from tests.support.waiting import eventually

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

NO_CONSUME = "may not consume pay;"


async def fail_one(cluster, **nack):
    """Let the group `billing` fail a record of `pay`; by default it becomes a dead letter in `dead`."""
    await cluster.topics("pay", "dead", "mine")
    await cluster.admin.publish("pay", b"card", key="alice", headers={"bank": "b"})
    await cluster.admin.create_group("billing", holdfast.GroupDefinition(topics=["pay"], dead_letter="dead"))
    raw = client(cluster.broker, Port.CERTIFICATE, AUTHORITY.issue_client("admin"))
    received = await raw.bus.Receive(bus_pb2.ReceiveRequest(group="billing", wait_ms=20_000), timeout=30)
    nack = nack or {"kind": bus_pb2.NACK_KIND_REJECT}
    failed = bus_pb2.FailedRecord(token=received.records[0].token, error="card is bad", **nack)
    await raw.bus.Settle(bus_pb2.SettleRequest(nacks=[failed]), timeout=20)
    await raw.close()


async def values(bus, topic):
    return [letter.value async for letter in bus.dead_letters(topic)]


async def test_dead_letters_are_read_only_with_consume_on_their_origin(tmp_path):
    async with secured(tmp_path) as cluster:
        await fail_one(cluster)
        grants = "consume group:billing", "manage group:billing", "manage topic:pay", "publish mine"
        keeper = await cluster.as_("keeper", *grants)
        for read in (
            lambda: values(keeper, "dead"),
            lambda: keeper.redrive_dead_letters("dead", to="mine"),
            lambda: keeper.redrive_dead_letters("pay", to="mine"),
            # A guess is refused whether or not it is right.
            lambda: keeper.redrive_dead_letters("dead", DeadLetterFilter(key=b"bob"), dry_run=True),
            lambda: keeper.discard_dead_letters("dead", DeadLetterFilter(error="other"), dry_run=True),
            lambda: keeper.discard_dead_letters("pay", DeadLetterFilter(key=b"alice")),
        ):
            with pytest.raises(PermissionDeniedError, match=NO_CONSUME):
                await read()
        for topic, letters in {"dead": 1, "pay": 0}.items():
            result = await keeper.discard_dead_letters(topic, dry_run=True)
            assert (result.matched, result.sample) == (letters, ())
        result = await keeper.redrive_dead_letters("dead", dry_run=True)
        assert (result.matched, result.sample) == (1, ())
        assert [record async for record in cluster.admin.replay("mine")] == []

        assert await values(await cluster.as_("reader", "consume topic:dead"), "dead") == [b"card"]
        await cluster.allow("keeper", "consume topic:pay")
        assert await values(keeper, "dead") == [b"card"]
        assert len((await keeper.redrive_dead_letters("dead", dry_run=True)).sample) == 1
        assert (await keeper.redrive_dead_letters("dead", to="mine")).redriven == 1


async def test_a_forged_dead_letter_is_not_redriven_without_publish(tmp_path):
    async with secured(tmp_path) as cluster:
        await fail_one(cluster)
        forger = await cluster.as_("forger", "manage group:billing", "publish dead")
        for offset in (0, 7):
            await forge_letter(forger, "dead", group="billing", origin="pay", offset=offset)
        result = await forger.redrive_dead_letters("dead")
        assert (result.redriven, result.refused) == (1, 2)
        assert "forger may not publish to pay" in str(result.last_error)
        assert [record.value async for record in cluster.admin.replay("pay", skip_redriven=False)] == [
            b"card",
            b"card",
        ]


async def test_the_letters_of_a_route_are_redriven_without_publish_on_its_source(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("pay", "dead", "mine")
        owner = await cluster.as_("owner", "consume topic:pay", "manage topic:mine", "manage topic:dead")
        keeper = await cluster.as_("keeper", "manage topic:dead")
        await owner.set_route("r", "pay", to="mine", where="json.n > 1", dead_letter="dead")
        await cluster.admin.publish_many("pay", [b"first", b"second"])
        await owner.wait_for_route("r")
        assert "not JSON" in str((await owner.redrive_dead_letters("dead")).last_error)
        assert "not JSON" not in str((await keeper.redrive_dead_letters("dead")).last_error)
        await owner.set_route("r", "pay", to="mine")
        assert (await owner.redrive_dead_letters("dead", limit=1)).redriven == 1
        await forge_letter(cluster.admin, "dead", group="_route/r", origin="pay")
        assert "keeper may not publish to mine" in str((await keeper.redrive_dead_letters("dead")).last_error)
        assert [record.value async for record in cluster.admin.replay("mine")] == [b"first", b"second"]


async def test_a_trial_changes_no_dead_letter_call(tmp_path, caplog):
    async with secured(tmp_path, auth={"trial": True, "admins": "admin"}) as cluster:
        await fail_one(cluster)
        await cluster.admin.create_group("other", holdfast.GroupDefinition(topics=["mine"]))
        await forge_letter(cluster.admin, "dead", group="other", origin="mine")
        nobody = await cluster.as_("nobody")
        assert await values(nobody, "dead") == [b"card", b"forged"]
        assert len((await nobody.discard_dead_letters("dead", dry_run=True)).sample) == 2
        assert (await nobody.redrive_dead_letters("dead")).redriven == 2
    for missing in ("consume topic:pay", "manage group:billing", "publish topic:mine"):
        assert any(line.endswith(f"allow nobody {missing}") for line in caplog.messages)


async def test_error_texts_of_retries_need_consume_on_the_topic(tmp_path):
    async with secured(tmp_path) as cluster:
        await fail_one(cluster, delay_ms=600_000)
        watcher = await cluster.as_("watcher", "consume group:billing")
        [retry] = await watcher.retries("billing")
        assert "card" not in repr(retry)
        assert "needs consume on pay" in repr(retry)
        [stuck] = await watcher.stuck_records("billing")
        assert (stuck.key, "card" in repr(stuck)) == (None, False)
        assert (await watcher.summary()).topics == ()
        await cluster.allow("watcher", "consume topic:pay")
        assert "card is bad" in repr(await watcher.stuck_records("billing"))
        assert "card is bad" in repr(await watcher.retries("billing"))


async def test_the_key_of_a_diagnosis_needs_consume_on_the_topic(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("pay")
        await asyncio.gather(*(cluster.admin.publish("pay", b"card", key="alice") for _ in range(50)))
        await cluster.admin.create_group("billing", holdfast.GroupDefinition(topics=["pay"], ordering="key"))
        watcher = await cluster.as_("watcher", "consume group:billing")
        raw = client(cluster.broker, Port.CERTIFICATE, AUTHORITY.issue_client("admin"))
        await raw.bus.Receive(bus_pb2.ReceiveRequest(group="billing", wait_ms=20_000), timeout=30)
        assert "alice" in repr(await cluster.admin.diagnose_group("billing"))
        assert "alice" not in repr(await watcher.diagnose_group("billing"))
        await raw.close()


async def test_the_error_of_a_diagnosis_needs_consume_on_the_topic(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("pay")
        await cluster.admin.publish_many("pay", [b"card"] * 3)
        await cluster.admin.create_group("billing", holdfast.GroupDefinition(topics=["pay"], ordering="none"))
        watcher = await cluster.as_("watcher", "consume group:billing")
        async with cluster.admin.join("billing") as member:
            records = aiter(member)
            for _ in range(3):
                await (await anext(records)).nack(delay=600, error="alice")
            await eventually(lambda: cluster.admin.diagnose_group("billing"), lambda it: it.error == "alice")
            assert "alice" not in repr(await watcher.diagnose_group("billing"))


async def test_a_diagnosis_names_a_crash_without_consume_on_the_topic(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("pay")
        await cluster.admin.publish("pay", b"card")
        retry = holdfast.Retry(initial=600, maximum=600)
        await cluster.admin.create_group("billing", holdfast.GroupDefinition(topics=["pay"], retry=retry))
        watcher = await cluster.as_("watcher", "consume group:billing")
        crashing = cluster.admin.join("billing")
        await anext(aiter(crashing))
        await crashing.link.stop()
        await eventually(lambda: cluster.admin.retries("billing"))
        async with cluster.admin.join("billing"):
            await eventually(lambda: watcher.diagnose_group("billing"), lambda it: it.members and it.error)


@pytest.mark.parametrize("call", ["Subscribe", "Receive"])
async def test_a_member_gets_no_record_of_a_topic_that_its_group_gains(tmp_path, monkeypatch, call):
    # The periodic check of open calls must not be what stops the member.
    monkeypatch.setattr(open_calls.OpenCalls, "_look", lambda *_, **__: None)
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders", "pay")
        await cluster.admin.publish("pay", b"card")
        await cluster.admin.create_group("g", holdfast.GroupDefinition(topics=["orders"]))
        await cluster.allow("worker", "consume group:g", "consume orders")
        raw = client(cluster.broker, Port.CERTIFICATE, AUTHORITY.issue_client("worker"))

        async def read():
            if call == "Receive":
                return await raw.bus.Receive(bus_pb2.ReceiveRequest(group="g", wait_ms=20_000))
            stream = raw.bus.Subscribe()
            start = bus_pb2.SubscribeStart(group="g", protocol=2, member_id="m", credits=10)
            await stream.write(bus_pb2.SubscribeRequest(start=start))
            while not (message := await stream.read()).HasField("delivery"):
                pass
            return message

        reading = asyncio.create_task(read())
        async with asyncio.timeout(20):
            await eventually(lambda: cluster.admin.group("g"), lambda found: found.members)
            await cluster.admin.put_group("g", holdfast.GroupDefinition(topics=["orders", "pay"]))
            with pytest.raises(grpc.aio.AioRpcError, match=NO_CONSUME):
                await reading
        await raw.close()


async def test_outcomes_in_a_receive_need_the_grants_of_settle(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("pay", "mine")
        await cluster.admin.publish("pay", b"card")
        (held,) = await cluster.admin.receive("billing", definition=holdfast.GroupDefinition(topics=["pay"]))
        other = await cluster.as_("other", "consume group:own", "consume topic:mine")
        with pytest.raises(PermissionDeniedError, match="billing"):
            await other.receive(
                "own", definition=holdfast.GroupDefinition(topics=["mine"]), acks=[held.token]
            )
        assert sum(lag.records for lag in await cluster.admin.lag("billing")) == 1


async def test_replayed_records_are_received_and_settled_with_the_grants_of_the_live_group(tmp_path):
    async with secured(tmp_path) as cluster:
        await fail_one(cluster)
        await cluster.admin.start_replay("fix", "billing", start="earliest")
        worker = await cluster.as_("worker", "consume group:billing")
        with pytest.raises(PermissionDeniedError, match=NO_CONSUME):
            await worker.receive("billing", takes_replays=True)
        await cluster.allow("worker", "consume topic:pay")
        [received] = await worker.receive("billing", wait=20, takes_replays=True)
        assert (received.record.value, received.record.replay) == (b"card", "fix")
        other = await cluster.as_("other", "consume group:other", "consume topic:pay")
        with pytest.raises(PermissionDeniedError, match="billing"):
            await other.settle([received.token])
        assert await worker.settle([received.token]) == {}
