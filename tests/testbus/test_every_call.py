"""Every public call of the client works in a TestBus, or says why it cannot."""

from __future__ import annotations

import asyncio
import inspect
from datetime import timedelta
from tempfile import TemporaryDirectory

import pytest

import holdfast
from holdfast import Client, GroupDefinition, Retry
from holdfast.errors import FailedPreconditionError, UnknownBrokerError
from holdfast.testing import TestBus

PUBLIC = {name for name in dir(Client) if not name.startswith("_") and callable(getattr(Client, name))}


class Recording:
    """Passes calls on to a client, and notes their names."""

    def __init__(self, client):
        self.client, self.called = client, set()

    def __getattr__(self, name):
        self.called.add(name)
        return getattr(self.client, name)


async def topics_and_records(test, bus):
    await bus.create_topic("t", partitions=1, idempotency_ttl_ms=60_000)
    await bus.update_topic("t", idempotency_ttl_ms=60_000, retention_ms=10**9)
    await bus.change_topic("t", retention_bytes=10**9)
    assert (await bus.topic("t")).retention_ms == 10**9
    await bus.publish("t", b"0", "key", idempotency_key="once")
    await bus.publish_many("t", [b"1"])
    await call(bus.send("t", b"2"))
    await bus.drain()
    await bus.flush()
    async with bus.transaction() as transaction:
        transaction.publish("t", b"3")
    assert [record.value async for record in bus.replay("t")] == [b"0", b"1", b"2", b"3"]
    assert sum([len(batch) async for batch in bus.replay_batches("t")]) == 4
    assert await bus.find_record("t", idempotency_key="once") is not None
    assert await bus.find_records("t", key="key")
    assert not [record async for record in bus.replay("t", start=await bus.cut())]
    async with bus.table("t") as table:
        assert table == {"key": b"0"}
    await bus.create_topic("gone", compact_after_ms=1)
    assert await bus.compact_topic("gone") == 0
    await bus.delete_topic("gone")
    assert "gone" not in [topic.name for topic in await bus.topics()]


async def groups(test, bus):
    definition = GroupDefinition(topics=["t"], start="earliest")
    await bus.create_group("g", definition)
    await bus.put_group("g", definition)
    assert (await bus.group("g")).name in [group.name for group in await bus.groups()]
    await bus.seek_group("g", "t", "earliest")
    await bus.seek_group("g", None, await bus.group_position("g"))
    assert (await bus.seek_effects("g", {("t", 0): 0})).takes_undo_id
    assert await bus.lag("g")
    assert (await bus.pause_group("g")).paused_at
    assert await bus.records_in_flight("g") == 0
    assert not (await bus.resume_group("g")).paused_at
    async with bus.join("g") as member:
        assert (await anext(aiter(member))).value == b"0"
    async with bus.subscribe("t", "plain", initial="earliest") as subscription:
        assert (await anext(aiter(subscription))).value == b"0"
    assert await bus.diagnose_group("g") is not None
    assert await bus.stuck_records("g") == []
    assert "g" in [group.name for group in (await bus.summary()).groups]
    assert (await bus.cluster_health()).leader_id == "test"
    assert [broker.unready for broker in (await bus.cluster_health(readiness=True)).brokers] == [""]
    assert await bus.replica_digests() == {"test": await bus.digest()}
    assert not await bus.found_cluster()
    await bus.report_outbox("outbox", "jobs", 0)
    assert (await bus.activity()).samples == ()
    assert not await bus.retries("g")
    await bus.skip_records("g", "t", 0, [3])
    await bus.restore("g")
    await bus.restore_parked("g")
    await bus.delete_group("g")
    (received,) = await bus.receive("by-calls", definition=definition)
    assert await bus.settle([received.token]) == {}


async def handlers_and_dead_letters(test, bus):
    @bus.subscriber("jobs", group="fails", retry=Retry(attempts=1), dead_letter="dead")
    async def fail(value: bytes) -> None:
        raise ValueError("it fails")

    @holdfast.subscriber("jobs", group="works")
    async def work(value: bytes) -> None:
        pass

    @bus.subscriber("questions", group="answers", reply=True)
    async def answer(value: bytes) -> bytes:
        return value

    bus.include(work)
    running = asyncio.create_task(bus.run())
    assert await bus.request("questions", b"1") == b"1"
    await bus.publish("jobs", b"1")
    await test.settle()
    assert not any(lag.records for lag in await bus.wait_for_group("works"))
    assert len([letter async for letter in bus.dead_letters("dead")]) == 1
    assert (await bus.redrive_dead_letters("dead", force=True)).redriven == 1
    await test.settle()
    assert (await bus.discard_dead_letters("dead")).discarded == 1
    place = test.records("jobs")[0][:3]
    assert await bus.resolve_records("fails", await bus.retries("fails"), "retry") == []
    assert not await bus.failed_places("fails")
    for act in (bus.retry_record, bus.dead_letter_record, bus.discard_record):
        with pytest.raises(holdfast.errors.AlreadySettledError):
            await act("fails", place)
    assert bus.health() is not None
    bus.stop()
    await running


async def timers(test, bus):
    await bus.publish_later("t", b"later", delay=60, name="one")
    assert len(await bus.delayed("t")) == 1
    assert await bus.cancel_delayed("t", "one")
    await bus.set_schedule("s", "t", b"tick", every=60)
    assert [await bus.schedule("s")] == list(await bus.schedules())
    assert (await bus.pause_schedule("s")).paused
    assert not (await bus.resume_schedule("s")).paused
    await bus.delete_schedule("s")
    with pytest.raises(holdfast.errors.UnknownScheduleError):
        await bus.run_schedule("s")


async def routes(test, bus):
    await bus.create_topic("copies")
    await bus.set_route("r", "t", to="copies", start="earliest")
    await bus.wait_for_route("r", timeout=5)
    assert len(test.records("copies")) == 4
    assert [(await bus.route("r")).name] == [route.name for route in await bus.routes()]
    assert [verdict.matches for verdict in await bus.explain_routes("t", b"x")] == [True]
    assert (await bus.test_route("t")).matches == 4
    assert (await bus.repair_route("r", "earliest")).present == 4
    assert (await bus.seek_route("r", "latest")).lag == 0
    assert (await bus.skip_in_route("r", (await bus.route("r")).topics[0], 0, 0)).lag == 0
    await bus.delete_route("r")
    assert (await bus.erase("copies", "nobody", dry_run=True)).records == 0
    assert (await bus.erase("copies", "nobody")).records == 0
    preview = await bus.withdraw("copies", start="earliest", end="latest", dry_run=True)
    with TemporaryDirectory() as folder:
        assert (await bus.apply_withdrawal(preview, save=f"{folder}/copies")).by_topic == {"copies": 4}


async def named_replays(test, bus):
    await bus.put_group("replayed", holdfast.GroupDefinition(topics=["t"]))
    await bus.start_replay("fix", "replayed", start="earliest")
    await bus.pause_replay("fix")
    await bus.resume_replay("fix")
    assert [await bus.replay_info("fix")] == await bus.replays()
    await bus.cancel_replay("fix")


async def access_and_quotas(test, bus):
    await bus.allow("ada", "publish", "t")
    assert len(await bus.grants("ada")) == 1
    assert (await bus.check_access("ada", "publish", "t")).allowed
    await bus.disallow("ada", "publish", "t")
    await bus.create_token("ada", expires=timedelta(days=1))
    (token,) = await bus.tokens("ada")
    assert token.expires_at == test.clock.now() + timedelta(days=1)
    await bus.revoke_token(token.id)
    await bus.set_quota("ada", requests_per_second=5)
    assert len(await bus.quotas()) == 1
    await bus.remove_quota("ada")
    assert (await bus.changes("ada"))[0].action == "remove quota"
    await bus.create_topic("typed")
    assert await bus.set_schema("typed", list[int]) == await bus.schema("typed")
    assert (await bus.check_schema("typed")).ok
    await bus.delete_schema("typed")


async def cluster(test, bus):
    assert (await bus.status()).role == "leader"
    assert {each.node_id for each in (await bus.statuses()).values()} == {"test"}
    assert await bus.digest("t")
    await bus.upgrade_cluster()
    await bus.transfer_leadership()
    await bus.rewind_clock()
    assert await bus.set_archive("/archive") == await bus.archive_status()
    assert await bus.unknown_archive_objects() == []
    await bus.delete_unknown_archive_objects(["ab/1/000000000001.chunks"])
    assert (report := await bus.verify_archive()).ok
    assert await bus.repair_archive(report, "backups") == await bus.forget_archived(report) == []
    with pytest.raises(FailedPreconditionError):
        await bus.switch_site("west")
    other = {"client": "127.0.0.1:17450", "peer": "127.0.0.1:17451"}
    for change in (
        lambda: bus.add_broker("n2", **other),
        lambda: bus.add_brokers({"n2": tuple(other.values())}),
        lambda: bus.replace_broker("test", "n2", **other),
    ):
        with pytest.raises(FailedPreconditionError, match="a TestBus is one broker"):
            await change()
    with pytest.raises(UnknownBrokerError):
        await bus.remove_broker("n2")


async def call(result):
    return await result if inspect.isawaitable(result) else result


async def test_every_public_call_of_the_client_works(tmp_path):
    client = holdfast.connect("broker.invalid:7450")
    bus = Recording(client)
    async with TestBus(client) as test:
        await bus.start()
        for calls in (
            topics_and_records,
            groups,
            handlers_and_dead_letters,
            timers,
            routes,
            named_replays,
            access_and_quotas,
            cluster,
        ):
            await calls(test, bus)
        await bus.backup(tmp_path / "backup")
        await bus.close()
    assert PUBLIC - bus.called == set(), "add these calls to this test"
