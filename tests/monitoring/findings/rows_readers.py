"""The rows about groups, routes, named replays and outboxes."""

import asyncio
from dataclasses import replace

import grpc
import pytest

from holdfast import BacklogLimit, GroupDefinition, Nack, ParkRecord, Retry
from holdfast.chaos.ports import free_ports
from holdfast.cluster.state import group_ops, route_ops
from holdfast.common.held_marks import HELD_MARK
from holdfast.rpc.telemetry import lag_gauges
from tests.support.brokers import Client
from tests.support.waiting import eventually

from .scene import row

DAY = 86_400
#: `blocked_route` raises these alerts, because a member hangs.
BLOCKED = "RouteWaits", "BacklogFull", "KeyStuck"


async def group(scene, records=1, **options):
    """Found a cluster with the group `billing`, and publish records with different keys."""
    bus = await scene.begin()
    await bus.create_topic("dead")
    await bus.create_group("billing", GroupDefinition(topics=["orders"], **options))
    await bus.publish_many("orders", [b"no json"] * records, [str(key) for key in range(records)])
    return bus


async def succeed(order: bytes) -> None:
    """Handle a record at once."""


async def fail(bus):
    records = await bus.receive("billing", max_records=100, wait=30)
    await bus.settle(nacks=[Nack(each.token, error="ConnectionError") for each in records])


async def handle(bus):
    """Acknowledge all records, as a worker does after its repair."""
    while any(each.records for each in await bus.lag("billing", linearizable=True)):
        if records := await bus.receive("billing", max_records=100, wait=0.1):
            await bus.settle(acks=[each.token for each in records])


@row("group_behind", "GroupWithoutMembers")
async def a_group_without_workers(scene):
    bus = await group(scene)
    scene.skip(300)
    assert "no members" in (yield).advice
    await handle(bus)


@row("held_deletions", "GroupWithoutMembers")
async def an_abandoned_group_of_a_compacted_topic(scene):
    bus = await group(scene)
    await bus.change_topic("orders", compact_after="1m", tombstone_ttl="1m")
    await bus.publish("orders", b"", "0")
    scene.skip(300)
    assert "billing has no members, and holds back the deletions of orders" in (yield).title
    await bus.delete_group("billing")


@row("lag_left_out", "LagLeftOut", minutes=3)
async def more_lagging_partitions_than_series(scene):
    scene.patch.setattr(lag_gauges, "MAX_SERIES", 1)
    bus = await scene.begin(telemetry={"enabled": True, "prometheus": f"127.0.0.1:{free_ports(1)[0]}"})
    await bus.publish("orders", b"1")
    for name in ("audit", "billing"):
        await bus.create_group(name, GroupDefinition(topics=["orders"]))
        await bus.pause_group(name)
    assert "at least 1 of" in (yield).title
    await bus.delete_group("audit")


@row("long_pause", "GroupPaused")
async def a_forgotten_pause(scene):
    bus = await group(scene, 200, ordering="key")
    await fail(bus)
    await bus.pause_group("billing")
    scene.skip(DAY + 60)
    assert "paused since" in (yield).title
    await handle(bus)


@row("group_behind", "GroupStandsStill", minutes=3)
async def a_topic_that_no_worker_reads(scene):
    bus = await scene.begin()
    await bus.create_topic("refunds")
    await bus.create_group("billing", GroupDefinition(topics=["orders", "refunds"]))
    await scene.work(succeed)
    await bus.publish("refunds", b"1")
    await scene.watch(1)
    yield
    await scene.work(succeed, "refunds")


@row("group_behind", "GroupLate", minutes=10)
async def a_worker_that_is_too_slow(scene):
    bus = await group(scene, 100, ordering="none")

    async def handle_one():
        await bus.settle([each.token for each in await bus.receive("billing", max_records=1, wait=30)])

    scene.meanwhile = handle_one
    await scene.watch(1)
    yield
    await handle(bus)


@row("stuck", "KeyStuck", minutes=10)
async def a_key_that_keeps_failing(scene):
    bus = await scene.begin()
    broken = {b"bad"}

    async def bill(order: bytes) -> None:
        if order in broken:
            raise ValueError("no such customer")

    await scene.work(bill, ordering="key", retry=Retry(initial=20, maximum=120))
    await bus.publish_many("orders", [b"bad", b"good"], ["ada", "ada"])
    await scene.watch(1)
    yield
    broken.clear()
    await scene.watch(2)


@row("stuck", "KeyStuck")
async def a_mark_that_a_lost_worker_holds(scene):
    bus = await scene.begin()
    held = {b"1"}

    async def bill(order: bytes) -> None:
        if order in held:
            raise ParkRecord(10, HELD_MARK)

    await scene.work(bill, ordering="key")
    await bus.publish("orders", b"1", "ada")
    await scene.watch(1.5)
    assert "pg_terminate_backend" in (yield).advice
    held.clear()
    await scene.watch(1)


@row("stuck", "KeyStuck")
async def a_parked_record(scene):
    bus = await group(scene)
    async with bus.join("billing") as member:
        await (await anext(aiter(member))).reject("no such customer")
    yield
    await scene.run("holdfast group restore billing orders[0]@0")
    await handle(bus)


@row("retention_risk", "RetentionHalfUsed", minutes=2)
async def a_rate_limit_that_is_too_low(scene):
    bus = await scene.begin()
    await bus.change_topic("orders", retention_ms=600_000)
    await scene.work(succeed, ordering="none", rate_limit="2/m")
    await bus.publish_many("orders", [b"1"] * 100)
    await scene.watch(5.5)
    assert "Group billing may lose records of orders" in (yield).title
    assert "of the retention of orders" in (await bus.diagnose_group("billing")).retention_in_words()
    await bus.change_topic("orders", retention_ms=DAY * 1_000)


@row("outage")
async def a_handler_that_always_fails(scene):
    bus = await group(scene, 12, ordering="key", retry=Retry(initial=20, maximum=20))
    await fail(bus)
    assert "ConnectionError" in (yield).title
    scene.skip(60)
    await handle(bus)
    scene.skip(360)


@row("hanging")
async def a_call_that_outlasts_max_lease(scene):
    async def is_stalled():
        return (await bus.diagnose_group("billing")).stalled_members

    bus = await group(scene, 1, ordering="key", max_lease=1, retry=Retry(initial=20, maximum=20))
    async with bus.join("billing") as member:
        await anext(aiter(member))
        await eventually(is_stalled)
        assert "has exceeded max_lease" in (yield).title
    scene.skip(60)
    await handle(bus)
    scene.skip(360)


@row("suspects")
async def two_members_that_die(scene):
    bus = await group(scene, 8, ordering="key")
    for _ in range(2):
        member = bus.join("billing")
        records = aiter(member)
        for _ in range(8):
            await anext(records)
        await member.link.stop()
    await eventually(lambda: bus.retries("billing"))
    scene.skip(60)
    assert "8 records are being checked after crashes" in (yield).title
    await handle(bus)


@row("near_pause")
async def records_that_wait_for_retries(scene):
    retry = Retry(initial=20, maximum=20)
    bus = await group(scene, 3, ordering="key", retry=retry, max_retrying=4)
    await fail(bus)
    yield
    scene.skip(60)
    await handle(bus)


@row("stopped")
async def postponed_records_that_stop_their_partition(scene):
    bus = await group(scene, 0, ordering="none", max_retrying=4)
    awake = asyncio.Event()

    async def send(mail: bytes) -> None:
        if mail == b"asleep":
            raise ParkRecord(DAY)
        awake.set()

    await scene.work(send, ordering="none")
    await bus.publish_many("orders", [b"asleep"] * 4)
    await eventually(lambda: bus.retries("billing"), lambda found: len(found) == 4)
    await bus.publish("orders", b"awake")
    yield
    await eventually(awake.is_set)


@row("dead_letters", "DeadLetters", "DeadLettersWait")
async def a_dead_letter(scene):
    bus = await group(scene, retry=Retry(attempts=1), dead_letter="dead")
    await fail(bus)
    yield
    await scene.run("holdfast dead-letter redrive dead --yes")
    await handle(bus)


@row("group_missed", "RecordsLostToRetention")
async def a_retention_that_is_too_short(scene):
    bus = await group(scene)
    await bus.change_topic("orders", retention_ms=1)
    yield
    await bus.change_topic("orders", retention_ms=0)
    scene.skip(DAY)


@row("filter_fails", "FilterFails")
async def a_filter_that_cannot_read_the_value(scene):
    bus = await group(scene, where="json.total > 1", on_filter_error="skip")
    await bus.receive("billing", wait=0.1)
    yield
    await scene.run("holdfast group update billing --where 'key == \"1\"'")
    scene.skip(3600)


@row("filter_skips")
async def a_filter_of_the_last_release(scene):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(group_ops, "_with_default_for_errors", lambda wanted, _: wanted)
        bus = await group(scene, where="json.total > 1")
    await bus.receive("billing", wait=0.1)
    finding = yield
    await scene.run(finding.advice.split("`")[-2])
    scene.skip(3600)


async def route(scene, **options):
    bus = await scene.begin()
    await bus.create_topic("copies")
    await bus.set_route("copy", "orders", to="copies", **options)
    return bus


async def blocked_route(scene):
    """Let a route wait, because a group is at its backlog limit in the target."""
    bus = await route(scene)
    await bus.change_topic("copies", backlog=[BacklogLimit("billing", max_records=1)])
    await bus.create_group("billing", GroupDefinition(topics=["copies"]))
    await bus.publish("copies", b"1")
    scene.member = await scene.enter_async_context(bus.join("billing"))
    await anext(aiter(scene.member))

    async def publish():
        await bus.publish("orders", b"2")
        return (await bus.route("copy")).state

    await eventually(publish, "waiting".__eq__, interval=0.1)
    return bus


async def unblock(scene):
    await scene.bus.change_topic("copies", backlog=[])
    await scene.member.close()
    await scene.bus.wait_for_route("copy")
    await handle(scene.bus)


@row("route_waits", *BLOCKED)
async def a_route_with_a_full_target(scene):
    await blocked_route(scene)
    yield
    await unblock(scene)


@row("route_fails", "RouteErrors")
async def a_route_that_misses_a_field(scene):
    bus = await route(scene, where="json.total > 1")
    await bus.publish("orders", b"{}")
    yield
    await bus.set_route("copy", "orders", to="copies")


@row("route_waits", "RouteWaits")
async def a_route_that_cannot_read_the_value(scene):
    bus = await route(scene, where="json.total > 1")
    await bus.publish("orders", b"no json")
    await eventually(lambda: bus.route("copy"), lambda it: it.state == "waiting", interval=0.1)
    yield
    await bus.set_route("copy", "orders", to="copies")
    await bus.wait_for_route("copy")


@row("route_skips")
async def a_route_of_the_last_release(scene):
    with pytest.MonkeyPatch.context() as patch:
        check = route_ops.check_definition
        patch.setattr(route_ops, "check_definition", lambda given: without_choice(check(given)))
        bus = await route(scene, where="json.total > 1")
    await bus.publish("orders", b"no json")
    yield
    await bus.set_route("copy", "orders", to="copies", where="json.total > 1")


def without_choice(definition):
    definition.ClearField("keep_filter_errors")
    return definition


@row("routes_double")
async def a_renamed_route_beside_its_former_self(scene):
    bus = await route(scene)
    await bus.set_route("renamed", "orders", to="copies")

    async def catch_up(line):
        await scene.run("holdfast route wait copy")
        return f"{line} --yes"

    yield catch_up
    assert [each.name for each in await bus.routes()] == ["renamed"]


@row("both_ends")
async def a_group_that_gets_each_record_twice(scene):
    bus = await route(scene)
    await bus.delete_route("copy")
    await bus.set_route("repartition.orders.1", "orders", to="copies")
    await bus.create_group("billing", GroupDefinition(topics=["orders", "copies"]))
    yield
    await bus.put_group("billing", GroupDefinition(topics=["copies"]))


async def replay(scene):
    bus = await group(scene)
    await handle(bus)
    await bus.start_replay("fix", "billing", start="earliest")
    return bus


@row("replay_waits", "ReplayWaits")
async def a_replay_without_workers(scene):
    await replay(scene)
    scene.skip(300)
    yield
    await scene.run("holdfast group replay cancel fix --yes")


@row("replay_blocked")
async def a_replay_behind_a_failing_record(scene):
    bus = await replay(scene)
    records = await eventually(lambda: bus.receive("billing", wait=1, takes_replays=True))
    await bus.settle(nacks=[Nack(each.token, "no such customer", "park") for each in records])
    assert "no such customer" in (yield).advice
    await scene.run("holdfast group discard billing orders[0]@0 --replay fix --yes")


@row("replay_missed", "ReplayMissed")
async def a_replay_that_retention_overtakes(scene):
    bus = await replay(scene)
    await bus.change_topic("orders", retention_ms=1)
    yield
    await bus.change_topic("orders", retention_ms=0)
    await scene.run("holdfast group replay cancel fix --yes")


# The tests in tests/outbox show that a relay makes these reports.
@row("outbox_late", "OutboxLate")
async def an_outbox_with_an_old_row(scene):
    bus = await scene.begin()
    await bus.report_outbox("outbox", "orders", 0, age=400)
    yield
    await bus.report_outbox("outbox", "orders", 0)


@row("outbox_set_aside")
async def an_outbox_with_a_refused_row(scene):
    bus = await scene.begin()
    await bus.report_outbox("outbox", "orders", 1)
    yield
    await bus.report_outbox("outbox", "orders", 0)


@row("no_transaction")
async def an_event_outside_of_a_transaction(scene):
    bus = await scene.begin()
    scene.patch.setattr("holdfast.rpc.services.monitoring.outbox_reports._LINE_SECONDS", 200)
    await bus.report_outbox("outbox", "", 0, lines=["shop/views.py:12"])
    assert (yield).title.startswith("shop/views.py:12 has published")
    scene.skip(200)


@row("relay_missing", "RelayMissing")
async def a_relay_that_has_stopped(scene):
    bus = await scene.begin()
    await bus.report_outbox("outbox", "", 0)
    scene.skip(400)
    yield
    await bus.report_outbox("outbox", "", 0)


@row("relay_missing", "RelayMissing")
async def a_dead_relay_beside_a_live_one_with_the_same_table(scene):
    bus = await scene.begin()
    await bus.report_outbox("outbox", "", 0, database="shop")
    scene.skip(400)
    scene.meanwhile = lambda: bus.report_outbox("outbox", "", 0, database="reports")
    await scene.meanwhile()
    assert "'outbox' in 'shop'" in (yield).title
    await bus.report_outbox("outbox", "", 0, database="shop")


@row("backlog_full", *BLOCKED)
async def a_group_at_its_backlog_limit(scene):
    await blocked_route(scene)
    assert "copies" in (yield).title
    await unblock(scene)


@row("timers_overdue", "TimersOverdue", *BLOCKED)
async def a_delayed_record_for_a_full_topic(scene):
    bus = await blocked_route(scene)
    await bus.publish_later("copies", b"3", delay=1)
    yield
    await unblock(scene)


@row("refused_publishes", "PublishRefused")
async def a_publisher_with_a_misspelt_topic(scene):
    bus = await scene.begin()
    raw = Client(scene.endpoints[0])
    scene.push_async_callback(raw.close)

    async def publish(times=4):
        for _ in range(times):
            with pytest.raises(grpc.aio.AioRpcError):
                await raw.publish(b"1", "misspelt")

    await publish(31)
    scene.meanwhile = publish
    assert (yield).title.endswith("with UNKNOWN_TOPIC: 31 to misspelt")
    await bus.create_topic("misspelt")
    scene.skip(360)


@row("failed_attempts", "RetryStorm")
async def a_third_of_the_attempts_fail(scene):
    bus = await group(scene, 0, ordering="none")

    async def work():
        await bus.publish_many("orders", [b"1"] * 30)
        records = await bus.receive("billing", max_records=30, wait=30)
        await bus.settle([it.token for it in records[10:]], nacks=[Nack(it.token) for it in records[:10]])
        scene.skip(5)
        await handle(bus)

    await work()
    scene.meanwhile = work
    assert "In five minutes, at least " in (yield).title
    scene.skip(360)


@row("route_missed", "RouteMissed")
async def a_route_that_retention_overtakes(scene):
    bus = await blocked_route(scene)
    await bus.activity()
    await bus.change_topic("orders", retention_ms=1)
    await eventually(lambda: bus.topic("orders"), lambda it: it.partition_info[0].start_offset)
    await unblock(scene)
    yield
    await bus.change_topic("orders", retention_ms=0)
    scene.skip(DAY)


@row("dropped_topics")
async def a_group_that_has_lost_a_topic_of_its_handler(scene):
    bus = await scene.begin()
    await bus.create_topic("refunds")
    stop = await scene.work(succeed, ["orders", "refunds"])
    await bus.put_group("billing", replace((await bus.group("billing")).definition, topics=["orders"]))
    yield
    await stop()
    await scene.work(succeed, ["orders", "refunds"])


@row("rival_programs")
async def two_programs_in_one_group(scene):
    async def mail(order: bytes) -> None:
        """Stand for the handler of another program."""

    bus = await scene.begin()
    await scene.work(succeed, ordering="key")
    await scene.work(succeed, ordering="key")
    assert "rival_programs" not in [name for _, name, *_ in (await bus.activity()).readings]
    stop = await scene.work(mail, ordering="key")
    assert (yield).page == ("groups", "billing")
    await stop()
