"""A checkup says what it has left out, and how old its figures are."""

import pytest

from holdfast import BacklogLimit, GroupDefinition, Nack
from holdfast.operations import checkup
from holdfast.operations.checkup import check_up
from holdfast.rpc.services.monitoring import activity, readings, scans


async def abandon(client, test, count):
    await client.create_topic("orders", partitions=1)
    await client.publish("orders", b"x")
    for number in range(count):
        await client.create_group(f"old{number}", GroupDefinition(topics=["orders"]))
    await test.advance(400)


async def fail(client, name):
    await client.create_topic(name, partitions=1)
    await client.create_group(name, GroupDefinition(topics=[name], ordering="key"))
    await client.publish(name, b"x", key="ada")
    (record,) = await client.receive(name)
    await client.settle(nacks=[Nack(record.token, delay=3_600, error="ConnectionError")])


async def titles(client, kind, limit):
    return [it.title for it in (await check_up(client, limit=limit)).findings if it.kind == kind]


async def test_the_last_finding_of_a_kind_counts_those_that_are_not_listed(client, test):
    await abandon(client, test, 5)
    first, last = await titles(client, "group_behind", 2)
    assert first.endswith("behind")
    assert last.endswith("behind (and 3 more findings of this kind)")
    assert all(it.endswith("behind") for it in await titles(client, "group_behind", 5))
    assert not (await check_up(client, limit=2)).caveats


async def test_groups_beyond_the_summary_make_a_count_a_lower_bound_and_hide_no_failure(
    client, test, monkeypatch
):
    monkeypatch.setattr(checkup, "_SUMMARIZED", 3)
    await abandon(client, test, 5)
    await fail(client, "mail")
    await test.advance(100)
    assert (await titles(client, "group_behind", 2))[-1].endswith(
        "(and at least 1 more finding of this kind)"
    )
    assert "stuck in mail" in (await titles(client, "stuck", 2))[0]
    assert (await check_up(client, limit=2)).caveats == [
        "only the 3 groups with the oldest lag were checked, and 3 were not"
    ]


async def test_stuck_groups_that_are_not_listed_or_not_examined_are_counted(client, test, monkeypatch):
    monkeypatch.setattr(checkup, "_EXAMINED", 3)
    for number in range(5):
        await fail(client, f"mail{number}")
    await test.advance(100)
    (title,) = await titles(client, "stuck", 1)
    assert title.endswith("(and at least 2 more findings of this kind)")
    assert (await check_up(client, limit=1)).caveats == [
        "2 more groups with failed or old records got no diagnosis"
    ]


async def test_old_figures_come_with_their_age(client, test, monkeypatch):
    monkeypatch.setattr(scans, "_cached_seconds", lambda rows: 120 * bool(rows))
    await abandon(client, test, 1)
    assert not (await check_up(client, limit=1)).caveats
    await client.publish("orders", b"x")
    await test.advance(45)
    (caveat,) = (await check_up(client, limit=1)).caveats
    assert caveat == "the figures of groups and topics were counted 45 s ago"


@pytest.fixture
def broker_readings(monkeypatch):
    """List the readings of the broker that a later fixture starts. A TestBus does not serve them."""
    made = []
    monkeypatch.setattr(activity, "Readings", lambda *args: made.append(readings.Readings(*args)) or made[-1])
    return made


async def test_a_backlog_does_not_age_while_its_figures_are_cached(
    broker_readings, client, test, monkeypatch
):
    monkeypatch.setattr(scans, "_cached_seconds", lambda rows: 20 * bool(rows))
    await client.create_topic("orders", partitions=1)
    await client.change_topic("orders", backlog=[BacklogLimit("billing", max_lag_ms=10_000)])
    async with client.join("billing", GroupDefinition(topics=["orders"])) as member:
        await client.publish("orders", b"x")
        (record,) = await member.take(1)
        ((_, _, used),) = await broker_readings[-1].read_topics()
        member.ack(record)
        await member.settled()
        await test.advance(15)
        assert await broker_readings[-1].read_topics() == [("backlog_full", "orders", used)]
