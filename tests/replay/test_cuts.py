"""Replays, seeks, routes and new groups start at a cut, and replays end at one."""

from __future__ import annotations

from datetime import timedelta

import pytest

import holdfast
from holdfast import Cut, GroupDefinition
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, OffsetOutOfRangeError
from holdfast.testing import TestBus


@pytest.fixture
async def bus(client, test):
    for topic in "ab":
        await client.create_topic(topic, partitions=2, retention_ms=60_000)
    return client


async def publish(bus, label):
    async with bus.transaction() as transaction:
        for topic in "ab":
            for key in "wxyz":
                transaction.publish(topic, label, key=key)
    return await bus.cut()


async def values(bus, topic, **window):
    return [record.value async for record in bus.replay(topic, **window)]


async def test_a_replay_starts_and_ends_at_cuts(bus):
    first, second, _ = [await publish(bus, label) for label in "123"]
    assert await values(bus, "a", start=first, end=str(second)) == [b"2"] * 4
    assert await values(bus, "b", end=first, follow=True) == [b"1"] * 4
    assert await values(bus, "b", start=second, end=second) == []


async def test_a_seek_moves_all_topics_of_a_group(bus):
    await publish(bus, "1")
    await bus.create_group("g", GroupDefinition(patterns=["?"]))
    cut = await publish(bus, "2")
    await publish(bus, "3")
    await bus.seek_group("g", None, cut)
    async with bus.join("g") as member:
        assert [(await anext(aiter(member))).value for _ in range(8)] == [b"3"] * 8
    with pytest.raises(InvalidArgumentError, match="name that topic"):
        await bus.seek_group("g", None, 0)


async def test_groups_and_routes_start_at_a_cut(test, bus):
    cut = await publish(bus, "1")
    await publish(bus, "2")
    handled = []

    @holdfast.subscriber(["a", "b"], group="handler", start=cut)
    async def handle(value: bytes) -> None:
        handled.append(value)

    test.include(handle)
    await bus.create_topic("copies")
    await bus.set_route("r", ["a", "b"], to="copies", start=cut)
    await test.settle()
    assert handled == await values(bus, "copies") == [b"2"] * 8
    assert (await bus.group("handler")).definition.start == cut
    async with bus.subscribe("a", "plain", initial=cut) as subscription:
        assert [(await anext(aiter(subscription))).value for _ in range(4)] == [b"2"] * 4


def uses(bus, cut):
    async def subscribe():
        async with bus.subscribe("a", "plain", initial=cut) as subscription:
            await anext(aiter(subscription))

    return (
        lambda: values(bus, "a", start=cut),
        lambda: bus.seek_group("old", None, cut),
        lambda: bus.create_group("new", GroupDefinition(topics=["a"], start=cut)),
        lambda: bus.set_route("r", "a", to="b", start=cut),
        subscribe,
    )


async def test_a_foreign_or_future_cut_is_refused_everywhere(bus):
    await bus.create_group("old", GroupDefinition(topics=["a"]))
    now = await publish(bus, "1")
    for cut, text in ((Cut("ab" * 16, 1), "another cluster"), (Cut(now.history, 10**6), "not written")):
        for use in (*uses(bus, cut), lambda cut=cut: values(bus, "a", end=cut)):
            with pytest.raises(InvalidArgumentError, match=text):
                await use()


async def test_a_start_is_refused_exactly_when_retention_has_removed_records_behind_it(test, bus):
    await bus.create_group("old", GroupDefinition(topics=["a"]))
    early, exact = await publish(bus, "1"), await publish(bus, "2")
    await test.advance(120)
    await publish(bus, "3")
    assert await values(bus, "a") == await values(bus, "a", start=exact) == [b"3"] * 4
    assert await values(bus, "a", end=early) == []
    for use in uses(bus, early):
        with pytest.raises(OffsetOutOfRangeError, match="retention has removed"):
            await use()


async def test_an_end_before_the_start_is_refused(bus):
    first, second = await publish(bus, "1"), await publish(bus, "2")
    with pytest.raises(InvalidArgumentError, match="lies before"):
        await values(bus, "a", start=second, end=first)


async def test_relative_times_count_from_the_clients_clock(test, bus):
    await publish(bus, "1")
    await test.advance(30)
    await publish(bus, "2")
    assert await values(bus, "a", start="-10s") == [b"2"] * 4
    assert await values(bus, "a", end=timedelta(seconds=10)) == [b"1"] * 4
    with pytest.raises(InvalidArgumentError, match="a relative time like"):
        await values(bus, "a", start="-10 parsecs")


def test_a_cut_is_read_back_from_its_text():
    cut = Cut("0a" * 16, 17)
    assert Cut.parse(f" {str(cut).upper()}\n") == cut
    for text in ("", "cut:0a", "cut:0:1", "cut:0a:-1", "cut:0a:" + "9" * 20):
        with pytest.raises(InvalidArgumentError, match="is no cut"):
            Cut.parse(text)


async def test_a_test_bus_without_a_client_has_cuts():
    async with TestBus() as test:
        await test.publish("a", b"1")
        cut = await test.cut()
        await test.publish("a", b"2")
        await test.set_route("r", "a", to="copies", start=cut)
        await test.settle()
        assert [record.value for record in test.records("copies")] == [b"2"]


async def test_a_seek_of_a_group_without_topics_is_refused(bus):
    await bus.create_group("g", GroupDefinition(patterns=["none.*"]))
    with pytest.raises(FailedPreconditionError, match="reads no topic"):
        await bus.seek_group("g", None, "latest")
