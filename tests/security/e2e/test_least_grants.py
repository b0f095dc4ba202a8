"""The documented grants are enough for a worker, and a trial names the grants that are missing."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast.cli.actions.worker_grants import plan_grants
from holdfast.common.repartitioning import route_name
from holdfast.errors import ConfigurationError, PermissionDeniedError
from holdfast.operations.pauses import pause_warnings
from holdfast.operations.repartition.start import start
from holdfast.rpc.settings import make
from tests.support.secure_clients import secured, secured_follower

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


@pytest.mark.parametrize("group", ["defined", "new"])
async def test_a_worker_runs_with_the_grants_of_allow_worker(tmp_path, group):
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders", "receipts", "dead")
        await cluster.admin.publish("orders", b"1")
        named = ["orders"], "dead"
        if group == "defined":
            definition = holdfast.GroupDefinition(
                topics=["orders"], semantics="exactly_once", dead_letter="dead"
            )
            await cluster.admin.create_group(group, definition)
            named = [], ""
        grants = await plan_grants(cluster.admin, "worker", group, *named, ["receipts"], 10)
        worker = await cluster.as_("worker", *(f"{grant.action} {grant.pattern}" for grant in grants))

        @worker.subscriber("orders", group=group, semantics="exactly_once", dead_letter="dead")
        async def handle(record: holdfast.Record, tx: holdfast.Transaction) -> None:
            tx.publish("receipts", record.value)
            worker.stop()

        await asyncio.wait_for(worker.run(signals=False), 30)
        assert [record.value async for record in cluster.admin.replay("receipts")] == [b"1"]
        with pytest.raises(PermissionDeniedError):
            await worker.publish("orders", b"2")


@pytest.mark.parametrize("old", ["shop.orders", "shop." + "o" * 230], ids=["short", "long"])
async def test_only_the_owner_of_a_topic_starts_its_repartitioning(tmp_path, old):
    async with secured(tmp_path) as cluster:
        await cluster.topics(old, "stats.own")
        owner = await cluster.as_("shop", f"manage {old}*", f"consume {old}*")
        reader = await cluster.as_("stats", "manage stats.*", "consume stats.*", f"consume {old}")
        with pytest.raises(PermissionDeniedError, match=f"stats may not manage {old}"):
            await start(reader, old, "stats.copy", partitions=8)
        # Neither the owner's name for the route, nor a route that only looks like a repartitioning is free.
        reserved = route_name(old, (await owner.topic(old)).created_at)
        for name, source in ((reserved, "stats.own"), ("repartition.stats.own.1", old)):
            with pytest.raises(PermissionDeniedError, match=r"stats may not manage shop\."):
                await reader.set_route(name, source, to="stats.copy")
        await reader.set_route("copy", old, to="stats.copy")
        assert (await start(owner, old, f"{old}.v2", partitions=4)).name == reserved


async def test_a_trial_serves_every_call_and_logs_each_missing_grant_once(tmp_path, caplog):
    async with secured(tmp_path, auth={"trial": True, "admins": "admin"}) as cluster:
        await cluster.topics("orders", "granted")
        await cluster.admin.create_group("g", holdfast.GroupDefinition(topics=["orders"]))
        shop = await cluster.as_("shop", "publish granted")
        for topic in ("granted", "orders", "orders"):
            await shop.publish(topic, b"1")
        async with shop.subscribe("orders", group="g") as records:
            await anext(aiter(records))
            await cluster.allow("other", "publish granted")  # Open calls are checked again now.
            await shop.create_topic("own")
            await anext(aiter(records))
        assert {"orders", "own"} <= {topic.name for topic in await shop.topics()}
        check = await cluster.admin.check_access("shop", "publish", "orders")
        assert (check.allowed, "once it is: shop may not publish" in check.explanation) == (True, True)
    logged = [line for line in caplog.messages if "refused" in line]
    assert all(line.startswith("would be refused: shop may not") for line in logged)
    assert sorted(line.rpartition("holdfast auth allow shop ")[2] for line in logged) == [
        "consume group:g",
        "consume topic:orders",
        "manage topic:own",
        "publish topic:orders",
    ]


def test_a_trial_never_switches_off_auth_required():
    with pytest.raises(ConfigurationError, match="set only one of them"):
        make(auth={"required": True, "trial": True})


SET_UP = {
    "topic": lambda bus, n: bus.create_topic("new", partitions=n, if_not_exists=True),
    "schema": lambda bus, n: bus.set_schema("orders", {"maximum": n}, force=True),
    "mode": lambda bus, n: bus.set_schema("copies", {}, mode="enforce" if n == 1 else "warn"),
    "schedule": lambda bus, n: bus.set_schedule("tick", "copies", n, cron="30 2 * * *"),
    "group": lambda bus, n: bus.put_group("g", holdfast.GroupDefinition(topics=["orders"], max_unacked=n)),
    "route": lambda bus, n: bus.set_route("copy", "orders", to="copies", where=f"key == '{n}'"),
}


@pytest.mark.parametrize("brokers", [secured, secured_follower])
async def test_only_a_set_up_that_changes_nothing_needs_no_manage(tmp_path, brokers):
    async with brokers(tmp_path) as cluster:
        await cluster.topics("orders", "copies")
        worker = await cluster.as_("worker", "consume *")
        stranger = await cluster.as_("stranger", "manage other")
        for set_up in SET_UP.values():
            with pytest.raises(PermissionDeniedError, match="manage"):
                await set_up(worker, 1)
            await set_up(cluster.admin, 1)
            await set_up(worker, 1)
            with pytest.raises(PermissionDeniedError, match="manage"):
                await set_up(worker, 2)
            with pytest.raises(PermissionDeniedError):
                await set_up(stranger, 1)
        # A publisher cannot read the schedule's record, and must not learn it by guessing.
        with pytest.raises(PermissionDeniedError):
            await SET_UP["schedule"](await cluster.as_("publisher", "publish copies"), 1)


async def test_a_worker_without_manage_starts_if_only_the_text_of_its_schema_has_changed(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders")
        await cluster.admin.set_schema("orders", {"const": 1})
        worker = await cluster.as_("worker", "publish orders")
        kept = await worker.set_schema("orders", {"enum": [1]})
        assert kept.document == {"const": 1}
        assert "needs `manage`" in kept.warnings[0]
        for values, mode in (([1], "warn"), ([1, 2], "enforce")):
            with pytest.raises(PermissionDeniedError):
                await worker.set_schema("orders", {"enum": values}, mode=mode)


async def test_positions_need_no_grants_beyond_those_of_their_calls(tmp_path, caplog):
    caplog.set_level("INFO", "holdfast")
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders")
        await cluster.admin.create_group("g", holdfast.GroupDefinition(topics=["orders"]))
        await cluster.admin.publish("orders", b"1")
        grants = await plan_grants(cluster.admin, "worker", "g", [], "", [], 10)
        worker = await cluster.as_("worker", *(f"{grant.action} {grant.pattern}" for grant in grants))

        @worker.subscriber("orders", group="g")
        async def handle(_: bytes) -> None:
            worker.stop()

        operator = await cluster.as_("operator", "manage group:g")
        position = await operator.group_position("g")
        await asyncio.wait_for(worker.run(signals=False), 30)
        assert str(position) in caplog.text
        with pytest.raises(PermissionDeniedError):
            await worker.seek_group("g", None, position)
        with pytest.raises(PermissionDeniedError):
            await (await cluster.as_("stranger", "consume topic:orders")).group_position("g")
        assert (await operator.start_replay("r", "g", start=position)).total == 1
        await operator.seek_group("g", None, position)
        assert sum(lag.records for lag in await cluster.admin.lag("g")) == 1


async def test_manage_on_a_group_is_enough_to_pause_it_and_to_wait(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders")
        await cluster.admin.create_group("g", holdfast.GroupDefinition(topics=["orders"]))
        worker, keeper = await cluster.as_("worker", "consume *"), await cluster.as_("keeper", "manage g")
        (warning,) = await pause_warnings(keeper, await keeper.pause_group("g", wait=True))
        assert "were not checked" in warning
        for change in (worker.resume_group, worker.pause_group):
            with pytest.raises(PermissionDeniedError):
                await change("g")


async def test_a_reader_of_all_topics_neither_sees_nor_joins_a_group(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders")
        await cluster.admin.publish("orders", b"1")
        await cluster.admin.create_group("billing", holdfast.GroupDefinition(topics=["orders"]))
        ada = await cluster.as_("ada", "consume topic:*")
        assert [record.value async for record in ada.replay("orders")] == [b"1"]
        assert await ada.groups() == []
        with pytest.raises(PermissionDeniedError):
            await ada.receive("billing")
        await cluster.allow("ada", "consume *")
        (received,) = await ada.receive("billing", wait=10)
        assert await ada.settle([received.token]) == {}
