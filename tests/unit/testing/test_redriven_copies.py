"""A redriven copy reaches its addressee once, and changes nothing for any other reader."""

from __future__ import annotations

import pytest

from holdfast import GroupDefinition, Nack

MAIL = GroupDefinition(topics=["shop.orders"], ordering="none", dead_letter="shop.dead")


async def take(bus, group, definition=None, *, reject=()):
    """Settle all records that a group gets, and return their values."""
    values = []
    while got := await bus.receive(group, 100, wait=0, definition=definition):
        values += [each.record.value for each in got]
        nacks = [Nack(each.token, "a bug", "reject") for each in got if each.record.value in reject]
        await bus.settle([each.token for each in got if each.record.value not in reject], nacks=nacks)
    return values


async def read(bus, topic, **options):
    return [record.value async for record in bus.replay(topic, **options)]


@pytest.fixture
async def bus(client, test):
    """Return a client whose group "mail" has rejected the older of a key's two values."""
    async with client:
        for topic in ("shop.orders", "shop.dead", "ledger", "failed"):
            await client.create_topic(topic, partitions=1)
        await client.publish_many("shop.orders", [b"old", b"new"], keys=["a", "a"])
        assert await take(client, "mail", MAIL, reject=[b"old"]) == [b"old", b"new"]
        yield client


async def test_a_table_keeps_the_newer_value(bus):
    await bus.redrive_dead_letters("shop.dead")
    async with bus.table("shop.orders") as table:
        assert dict(table) == {"a": b"new"}


async def test_a_replay_can_leave_out_all_that_repeats_an_event(bus):
    await bus.redrive_dead_letters("shop.dead")
    await take(bus, "mail", reject=[b"old"])
    assert await read(bus, "shop.*") == [b"old", b"new", b"old", b"old", b"old"]
    assert await read(bus, "shop.*", skip_redriven=True) == [b"old", b"new"]
    for letters in ("shop.dead", "*.dead"):
        assert await read(bus, letters, skip_redriven=True) == [b"old", b"old"]
    assert len(await read(bus, ["shop.*", "shop.dead"], skip_redriven=True)) == 4
