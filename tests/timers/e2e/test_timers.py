"""Delayed records and schedules as programs use them: in virtual time, and on a real broker."""

import asyncio
import re
import time
from datetime import UTC, datetime, timedelta

import pytest

import holdfast
from holdfast import backup
from holdfast.backup import restoring
from holdfast.cli.run import run
from holdfast.errors import (
    FailedPreconditionError,
    InvalidArgumentError,
    PermissionDeniedError,
    RecordTooLargeError,
    UnknownScheduleError,
    UnknownTopicError,
)
from holdfast.rpc.node.clock import SystemClock
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.telemetry.gauges import GroupsMoment, text
from holdfast.rpc.telemetry.source import read_gauges
from holdfast.testing import TestBus
from tests.support.brokers import single
from tests.support.secure_clients import secured

DAY = 86_400


@pytest.mark.quick
async def test_a_handler_acknowledges_and_is_reminded_in_three_days(monkeypatch):
    async with TestBus() as bus:
        moves, move = [], bus.clock.move
        monkeypatch.setattr(bus.clock, "move", lambda at: (moves.append(at), move(at)))

        @bus.subscriber("carts", group="shop", semantics="exactly_once")
        async def remind(record: holdfast.Record, tx: holdfast.Transaction):
            tx.publish_later("mail", record.value, delay=timedelta(days=3), name="cart-17")

        await bus.publish("carts", b"first")
        await bus.publish("carts", b"first")
        await bus.advance(timedelta(days=3, seconds=-1))
        assert len(moves) < 50, "virtual time does not step through heartbeats"
        assert [each.name for each in await bus.delayed("mail")] == ["cart-17"]
        bus.restart_broker()
        assert bus.records("mail") == []
        await bus.advance(2)
        assert [record.value for record in bus.records("mail")] == [b"first"]


async def test_records_are_listed_replaced_and_cancelled_by_name():
    bus = holdfast.connect("127.0.0.1:1")
    async with TestBus(bus) as test:
        await bus.create_topic("mail")
        # rabbitmq/rabbitmq-delayed-message-exchange#71 delivered a delay of more than 49 days at once.
        late = await bus.publish_later("mail", b"late", "ada", delay=180 * DAY, headers={"a": "b"})
        await bus.publish_later("mail", b"old", delay=5, name="x")
        new = await bus.publish_later("mail", b"new", delay=60, name="x")
        await bus.publish_later("mail", b"never", delay=5, name="y")
        assert [await bus.cancel_delayed("mail", "y") for _ in range(2)] == [True, False]
        assert await bus.delayed("mail") == [new, late]
        assert await bus.delayed("mail", limit=1) == [new]
        await bus.publish_later("mail", b"past", at=datetime(2001, 1, 1, tzinfo=UTC))
        await test.advance(179 * DAY)
        assert [record.value for record in test.records("mail")] == [b"past", b"new"]
        await test.advance(2 * DAY)
        last = test.records("mail")[-1]
        assert (last.key, last.value, list(last.headers)) == (b"ada", b"late", [("a", b"b")])
        assert last.timestamp == late.due_at


async def test_a_test_bus_without_a_client_has_schedules():
    async with TestBus() as bus:
        info = await bus.set_schedule("s", "jobs", b"v", cron="@daily", timezone=UTC)
        assert await bus.schedules() == [info]
        await bus.advance(3 * DAY)
        assert len(bus.records("jobs")) == 3
        await bus.delete_schedule("s")
        with pytest.raises(UnknownScheduleError):
            await bus.schedule("s")


async def test_a_delay_beyond_the_ack_timeout_reaches_one_worker_once():
    # celery/celery#3270 ran a task on several workers if it was delayed beyond the visibility timeout.
    @holdfast.subscriber("mail", group="senders", ack_timeout=5)
    async def send(record: holdfast.Record):
        await bus.clock.sleep(1)

    async with TestBus() as bus:
        for _ in range(3):
            bus.include(send)
        await bus.publish_later("mail", b"v", delay=3_600)
        await bus.advance(1_800)
        bus.restart_broker()
        await bus.advance(1_799)
        assert bus.calls("senders") == []
        await bus.advance(DAY)
        assert bus.attempts("senders") == [1]
        assert len(bus.records("mail")) == 1


async def test_bad_input_is_refused():
    bus = holdfast.connect("127.0.0.1:1")
    async with TestBus(bus):
        await bus.create_topic("t")
        for options, field in (
            ({}, "delay"),
            ({"delay": float("nan")}, "delay"),
            ({"delay": 36_500 * DAY}, "delay"),
            ({"at": datetime(2030, 1, 1)}, "at"),
            ({"at": 1_900_000_000}, "at"),
            ({"delay": 1, "name": "x" * 257}, "name"),
        ):
            with pytest.raises(InvalidArgumentError) as raised:
                await bus.publish_later("t", b"", **options)
            assert raised.value.metadata["field"] == field
        with pytest.raises(RecordTooLargeError):
            await bus.set_schedule("s", "t", bytes(65 << 10), every=1)
        with pytest.raises(UnknownTopicError):
            await bus.publish_later("none", b"", delay=1)


async def test_a_schedule_ticks_until_it_is_deleted():
    bus = holdfast.connect("127.0.0.1:1")
    async with TestBus(bus, start=datetime(2026, 10, 24, tzinfo=UTC)) as test:
        await bus.create_topic("jobs")
        info = await bus.set_schedule("noon", "jobs", b"v", cron="0 12 * * *", timezone="Europe/Berlin")
        assert await bus.schedules() == [info]
        await test.advance(2 * DAY)
        assert [record.timestamp.hour for record in test.records("jobs")] == [10, 11]
        assert list(test.records("jobs")[0].headers) == [("holdfast-schedule", b"noon")]
        assert (await bus.schedule("noon")).last_at == test.records("jobs")[-1].timestamp
        with pytest.raises(FailedPreconditionError):
            await bus.delete_topic("jobs")
        await bus.delete_schedule("noon")
        await test.advance(2 * DAY)
        assert len(test.records("jobs")) == 2
        with pytest.raises(UnknownScheduleError):
            await bus.schedule("noon")


async def test_timers_outlast_a_restart_of_a_real_broker(tmp_path):
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.create_topic("mail", partitions=1)
        await bus.create_topic("jobs", partitions=1)
        await bus.set_schedule("s", "jobs", b"", every=1, missed="all")
        async with bus.transaction() as tx:
            for number in range(1_100):
                tx.publish_later("mail", str(number), delay=2)
        assert await bus.delayed("mail") == list(tx.result.delayed)
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.publish_later("mail", "1100", delay=2)
        found = []
        async with asyncio.timeout(20):
            async for record in bus.replay("mail", follow=True):
                assert record.append_time_us >= record.timestamp_us
                found.append(int(record.value))
                if found[-1] == 1_100:
                    break
        assert found == list(range(1_101))
        ticks = [record.timestamp_us async for record in bus.replay("jobs")]
        assert len(ticks) >= 2
        assert ticks == list(range(ticks[0], ticks[-1] + 1, 1_000_000))


async def test_commands_search_delayed_records_and_act_on_a_schedule(tmp_path, capsys):
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:

        async def command(line):
            assert await asyncio.to_thread(run, [*line.split(), "-e", broker.client_address]) == 0
            return capsys.readouterr()

        async def names(options):
            return re.findall(r"cart-\w", (await command(f"delayed list t {options}")).out)

        for key in "abc":
            await bus.publish_later("t", b"", key, delay=DAY, name=f"cart-{key}")
        assert await names("--key b") == await names("--name cart-b") == ["cart-b"]
        hint = (await command("delayed list t --limit 2")).err
        assert await names(re.search(r"--after \w+", hint)[0]) == ["cart-c"]
        await bus.set_schedule("s", "t", b"tick", every=DAY)
        assert "is paused" in (await command("schedule pause s")).out
        assert "paused" in (await command("schedule list")).out
        await command("schedule run s")
        assert "tick" in (await command("replay t* --follow --limit 1")).out
        assert "next tick" in (await command("schedule resume s")).out


async def test_the_sync_client_has_all_calls(tmp_path):
    def program(address):
        with holdfast.connect_sync(address) as bus:
            first = bus.publish_later("t", b"later", delay=timedelta(days=1), name="a")
            with bus.transaction() as tx:
                tx.publish_later("t", b"now", delay=0)
                tx.cancel_delayed("t", "none")
            assert tx.result.cancelled == (False,)
            assert next(iter(bus.replay("t", follow=True))).value == b"now"
            assert bus.delayed("t") == [first]
            assert bus.cancel_delayed("t", "a")
            info = bus.set_schedule("s", "t", b"v", cron="0 0 1 1 *", timezone="Asia/Tokyo")
            assert bus.schedules() == [bus.schedule("s")] == [info]
            bus.delete_schedule("s")
            assert bus.schedules() == []

    async with single(tmp_path) as (broker, _):
        await asyncio.wait_for(asyncio.to_thread(program, broker.client_address), 30)


@pytest.mark.not_with_secure("has certificates of its own")
async def test_schedules_are_audited_without_their_record(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("jobs")
        ada = await cluster.as_("ada", "manage topic:jobs")
        assert (await ada.set_schedule("s", "jobs", b"secret", cron="0 0 1 1 *")).defined_by == "ada"
        await ada.delete_schedule("s")
        made, deleted = (await cluster.trail())[-2:]
    assert (made["identity"], made["action"], made["target"]) == ("ada", "set schedule", "schedule:s")
    assert made["details"]["cron"] == "0 0 1 1 *"
    assert "record" not in made["details"]
    assert (deleted["action"], deleted["target"]) == ("delete schedule", "schedule:s")


@pytest.mark.not_with_secure("has certificates of its own")
@pytest.mark.parametrize("auth", [{"required": True, "admins": "admin"}, {}])
async def test_no_timer_writes_to_the_audit_topic(tmp_path, auth):
    async with secured(tmp_path, auth) as cluster:
        await cluster.topics("creates-the-trail")
        for call in (
            cluster.admin.publish_later("holdfast.audit", b"{}", delay=0),
            cluster.admin.set_schedule("s", "holdfast.audit", b"{}", every=1),
        ):
            with pytest.raises(PermissionDeniedError, match="only the brokers write"):
                await call


@pytest.mark.not_with_secure("has certificates of its own")
async def test_timers_need_the_right_to_their_topic(tmp_path):
    # nats-io/nats-server#8274 let a user have the server deliver to a subject that was closed to that user.
    async with secured(tmp_path) as cluster:
        await cluster.topics("own", "closed")
        await cluster.admin.set_schedule("theirs", "closed", b"", every=DAY)
        ada = await cluster.as_("ada", "manage topic:own", "publish topic:own")
        for call in (
            ada.publish_later("closed", b"", delay=1),
            ada.cancel_delayed("closed", "x"),
            ada.delayed("own"),
            ada.set_schedule("s", "closed", b"", every=1),
            ada.set_schedule("theirs", "own", b"", every=1),
            ada.delete_schedule("theirs"),
        ):
            with pytest.raises(PermissionDeniedError):
                await call


async def test_gauges_show_the_timers_of_a_topic(tmp_path):
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.create_topic("mail")
        await bus.publish_later("mail", b"", delay=DAY)
        shown = text(read_gauges(broker.store, broker.engine.status, Admission(1, 1), GroupsMoment))
        assert 'holdfast_timers_waiting{topic="mail"} 1.0' in shown
        assert 'holdfast_timers_overdue_seconds{topic="mail"} 0.0' in shown


async def test_a_restore_counts_and_keeps_timers(tmp_path, monkeypatch):
    async with single(tmp_path / "old") as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.create_topic("mail")
        waiting = await bus.publish_later("mail", b"v", delay=DAY)
        schedule = await bus.set_schedule("s", "mail", b"", every=DAY)
        overdue = await bus.publish_later("mail", b"overdue", delay=DAY / 2)
        await bus.backup(tmp_path / "backup")
    # The restore takes place at a time between the two due times.
    later_us = int(0.75 * DAY * 1e6)
    wall_us = SystemClock.wall_us
    monkeypatch.setattr(SystemClock, "wall_us", lambda self: wall_us(self) + later_us)
    monkeypatch.setattr(restoring, "time_ns", lambda: time.time_ns() + later_us * 1_000)
    cluster_id = broker.settings.cluster_id
    restored = backup.restore(tmp_path / "backup", tmp_path / "new", node_id=broker.settings.node_id)
    assert (restored.delayed, restored.overdue) == (2, 1)
    async with (
        single(tmp_path / "new", cluster_id=cluster_id) as (broker, _),
        holdfast.connect(broker.client_address) as bus,
    ):
        first = await asyncio.wait_for(anext(aiter(bus.replay("mail", follow=True))), 20)
        assert (first.value, first.timestamp) == (b"overdue", overdue.due_at)
        assert (await bus.delayed("mail"), await bus.schedules()) == ([waiting], [schedule])
