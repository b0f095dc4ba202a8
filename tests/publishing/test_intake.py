"""The guards that all records pass, as a client of a TestBus meets them."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast import BacklogLimit, GroupDefinition
from holdfast.errors import DuplicateKeysError, HoldfastError, PermissionDeniedError
from holdfast.rpc.overload import backlog
from holdfast.testing import TestBus

AUDIT = "holdfast.audit"


@pytest.fixture
async def test(monkeypatch):
    # Holds then outlast any delay on a busy machine, and end only when their cause does.
    monkeypatch.setattr("holdfast.client.publishing.commit._ROUND_SECONDS", 30.0)
    monkeypatch.setattr(backlog, "LONGEST_HOLD_S", 30.0)
    async with TestBus(holdfast.connect("broker.invalid:7450")) as test:
        yield test


@pytest.fixture
def bus(test):
    return test._stand_in.client


def join(bus, group, topic):
    return bus.join(group, GroupDefinition(topics=[topic], start="earliest", semantics="exactly_once"))


async def take(member, count):
    records = aiter(member)
    return [await anext(records) for _ in range(count)]


async def pass_on(bus, records, topic):
    async with bus.transaction() as transaction:
        for record in records:
            transaction.consume(record)
        transaction.publish(topic, b"passed on")


async def fill(bus, topic, group):
    """Give a topic a backlog that is twice the limit of a group."""
    await bus.create_topic(topic, partitions=1)
    await bus.publish_many(topic, [b"old"] * 4)
    await bus.change_topic(topic, backlog=[BacklogLimit(group, max_records=2)])


async def test_a_backlog_limit_holds_publishes_until_the_group_has_caught_up(test, bus):
    await fill(bus, "out", "drain")
    async with join(bus, "drain", "out") as drain:
        records = await take(drain, 4)
        held = asyncio.ensure_future(bus.publish("out", b"new"))
        assert not (await asyncio.wait([held], timeout=0.1))[0]
        assert len(test.records("out")) == 4
        await bus.create_topic("done")
        await pass_on(bus, records, "done")
        assert (await held).offset == 4


async def test_a_transaction_that_consumes_waits_for_the_group_that_is_behind(test, bus):
    await fill(bus, "out", "drain")
    await bus.create_topic("in", partitions=1)
    await bus.publish("in", b"1")
    async with join(bus, "drain", "out") as drain, join(bus, "pipe", "in") as pipe:
        behind = await take(drain, 4)
        held = asyncio.create_task(pass_on(bus, await take(pipe, 1), "out"))
        assert not (await asyncio.wait([held], timeout=0.1))[0]
        # The group that is behind publishes to the full topic itself, and is not held.
        await pass_on(bus, behind, "out")
        assert not held.done()
        await asyncio.wait_for(held, 10)
        assert len(test.records("out")) == 6


async def test_a_transaction_that_consumes_is_never_refused(test, bus, monkeypatch):
    monkeypatch.setattr(backlog, "LONGEST_HOLD_S", 0.05)
    await fill(bus, "out", "drain")
    await bus.create_topic("in", partitions=1)
    await bus.publish("in", b"1")
    async with join(bus, "drain", "out") as drain, join(bus, "pipe", "in") as pipe:
        await take(drain, 4)
        await pass_on(bus, await take(pipe, 1), "out")
        assert len(test.records("out")) == 5


async def test_two_groups_that_feed_each_other_do_not_wait_for_each_other(test, bus):
    await fill(bus, "a", "reads-a")
    await fill(bus, "b", "reads-b")
    async with join(bus, "reads-a", "a") as first, join(bus, "reads-b", "b") as second:
        of_a, of_b = await take(first, 4), await take(second, 4)
        held = asyncio.create_task(pass_on(bus, of_a, "b"))
        assert not (await asyncio.wait([held], timeout=0.1))[0]
        await pass_on(bus, of_b, "a")
        assert not held.done()
        await asyncio.wait_for(held, 10)


async def test_no_client_writes_to_the_audit_topic_of_a_broker_without_security(test, bus):
    test.create_topic(AUDIT, 1, idempotency_ttl_ms=60_000)
    await bus.create_topic("in", partitions=1)
    await bus.publish("in", b"1")
    async with join(bus, "pipe", "in") as pipe:
        records = await take(pipe, 1)
        for write in (
            lambda: bus.publish(AUDIT, b"x"),
            lambda: bus.publish(AUDIT, b"x", idempotency_key="k"),
            lambda: bus.publish_later(AUDIT, b"x", delay=0),
            lambda: bus.set_schedule("s", AUDIT, b"x", every=1),
            lambda: pass_on(bus, [], AUDIT),
            lambda: pass_on(bus, records, AUDIT),
            lambda: test._node.services.node.intake.admit([(AUDIT, 1)], 1, by_job=True),
        ):
            with pytest.raises(PermissionDeniedError, match="only the brokers write"):
                await write()
    assert test.records(AUDIT) == []


async def test_a_quota_holds_publishes(test, bus):
    await bus.create_topic("t")
    await bus.set_quota("*", bytes_per_second=1_000)
    async with bus.transaction() as transaction:
        transaction.publish("t", bytes(10_000))
    with pytest.raises(HoldfastError, match="used up its quota"):
        async with bus.transaction(timeout=0.2) as transaction:
            transaction.publish("t", b"refused")
    assert len(test.records("t")) == 1


async def test_timers_that_were_accepted_deliver_after_the_size_limit_is_lowered(bus, test):
    await bus.create_topic("reminders", partitions=1)
    await bus.publish_later("reminders", b"x" * 2_000, delay=1)
    await bus.set_schedule("tick", "reminders", b"y" * 2_000, every=60)
    await bus.change_topic("reminders", max_record_bytes=1_024)
    await test.advance(61)
    assert {record.value[:1] for record in test.records("reminders")} == {b"x", b"y"}


async def test_a_repeated_transaction_delays_again_unless_it_refuses_a_partial_repeat(bus, test):
    async def order(**options):
        async with bus.transaction(**options) as tx:
            tx.publish("sales", b"order", idempotency_key="17")
            tx.publish_later("sales", b"reminder", delay=1)

    await bus.create_topic("sales", partitions=1, idempotency_ttl_ms=60_000)
    await order()
    await order()
    with pytest.raises(DuplicateKeysError):
        await order(refuse_partial_repeat=True)
    await test.advance(2)
    assert [record.value for record in test.records("sales")] == [b"order", b"reminder", b"reminder"]
