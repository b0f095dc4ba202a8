"""Compacted topics through the client, the services and the leader's job, on a TestBus."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

import pytest

import holdfast
from holdfast import Record, RejectRecord, subscriber
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, UnknownTopicError
from holdfast.testing import TestBus

HOUR_MS = 3_600_000


@dataclass
class Price:
    cents: int


@pytest.fixture
def client():
    return holdfast.connect("broker.invalid:7450")


async def prices(client, *records):
    """Make a topic that is compacted after a second, and publish "key=value" records as one batch."""
    await client.create_topic("prices", partitions=1, compact_after_ms=1_000, tombstone_ttl_ms=HOUR_MS)
    async with client.transaction() as transaction:
        for key, value in (record.split("=") for record in records):
            transaction.publish("prices", value.encode(), key=key or None)


async def replayed(client, topic="prices", **options):
    return [(record.offset, record.value) async for record in client.replay(topic, **options)]


@pytest.mark.quick
async def test_a_pass_reports_its_removals_and_keeps_the_offsets(client):
    async with TestBus(client) as bus, client:
        await prices(client, "a=1", "b=2", "a=3", "=4", "b=5", "c=6")
        assert await client.compact_topic("prices") == 0
        await bus.advance(2)
        reports = []
        assert await client.compact_topic("prices", on_progress=reports.append) == 2
        assert (reports[-1].keyless, reports[-1].done, reports[-1].total) == (1, 6, 6)
        assert await replayed(client) == [(2, b"3"), (3, b"4"), (4, b"5"), (5, b"6")]
        assert await replayed(client, start=1, end=3) == [(2, b"3")]
        assert await replayed(client, end=2) == []
        assert [record.offset for record in bus.records("prices")] == [2, 3, 4, 5]
        (partition,) = (await client.topic("prices")).partition_info
        assert (partition.start_offset, partition.end_offset, partition.records) == (0, 6, 4)


async def test_the_leader_compacts_by_itself_and_tombstones_expire(client):
    async with TestBus(client) as bus, client:
        await prices(client, "a=1", "b=2", "a=")
        await bus.advance(60)
        assert await replayed(client) == [(1, b"2"), (2, b"")]
        await bus.advance(timedelta(hours=1, seconds=10))
        assert await replayed(client) == [(1, b"2")]


@pytest.mark.parametrize(
    "options", [{}, {"ordering": "key"}, {"semantics": "at_most_once"}, {"semantics": "exactly_once"}]
)
async def test_a_new_handler_gets_the_current_state_and_its_lag_reaches_zero(client, options):
    seen = {}

    @subscriber("prices", group="cache", start="earliest", **options)
    async def cache(price: Price | None, record: Record) -> None:
        seen[record.offset] = price

    async with TestBus(client) as bus, client:
        await prices(client, 'a={"cents":1}', 'b={"cents":2}', 'a={"cents":3}', "c=broken", "c=")
        await bus.advance(60)
        bus.include(cache)
        await bus.advance(1)
        assert seen == {1: Price(2), 2: Price(3), 4: None}
        assert [each.records for each in await client.lag("cache")] == [0]


async def test_a_route_copies_only_the_retained_records(client):
    async with TestBus(client) as bus, client:
        await prices(client, "a=1", "b=2")
        await bus.publish("prices", b"3", key="b")
        await bus.publish("prices", b"4", key="b")
        await bus.advance(60)
        await client.create_topic("copies", partitions=1)
        await client.set_route("all", "prices", to="copies", start="earliest")
        await bus.advance(1)
        assert [value for _, value in await replayed(client, "copies")] == [b"1", b"4"]
        route = await client.route("all")
        assert (route.lag, route.missed, route.errors) == (0, 0, 0)


async def test_a_redrive_into_a_compacted_topic_needs_force(client):
    @subscriber("prices", group="cache", start="earliest", dead_letter="prices.dead")
    async def cache(value: bytes) -> None:
        if value == b"1":
            raise RejectRecord("no")

    async with TestBus(client) as bus, client:
        await prices(client, "a=1", "a=2")
        bus.include(cache)
        await bus.advance(60)
        assert (await client.find_record("prices", partition=0, offset=0)).appended_at is None
        refused = await client.redrive_dead_letters("prices.dead")
        assert (refused.redriven, refused.refused) == (0, 1)
        assert "compacted" in str(refused.last_error)
        assert (await client.redrive_dead_letters("prices.dead", force=True)).redriven == 1


async def test_settings_stay_unless_they_are_named(client):
    async with TestBus(client), client:
        created = await client.create_topic("prices", compact_after_ms=5)
        assert (created.compact_after_ms, created.tombstone_ttl_ms) == (5, 24 * HOUR_MS)
        assert (await client.update_topic("prices", retention_ms=HOUR_MS)).compact_after_ms == 5
        changed = await client.change_topic("prices", tombstone_ttl_ms=7)
        assert (changed.compact_after_ms, changed.tombstone_ttl_ms, changed.retention_ms) == (5, 7, HOUR_MS)
        assert (await client.change_topic("prices", compact_after_ms=0)).compact_after_ms == 0


async def test_bad_input_gets_a_clear_answer(client):
    async with TestBus(client), client:
        await client.create_topic("plain")
        with pytest.raises(FailedPreconditionError, match="--compact-after"):
            await client.compact_topic("plain")
        with pytest.raises(UnknownTopicError):
            await client.compact_topic("nothing")
        for wrong in -1, 1 << 62, "soon", 1.5:
            with pytest.raises(InvalidArgumentError) as caught:
                await client.create_topic("prices", compact_after_ms=wrong)
            assert caught.value.metadata["field"].endswith("compact_after_ms")


async def test_dead_letters_that_are_removed_leave_the_list_and_its_count(client):
    @subscriber("prices", group="cache", start="earliest", dead_letter="prices.dead")
    async def cache(value: bytes) -> None:
        raise RejectRecord("no")

    async with TestBus(client) as bus, client:
        await client.create_topic("prices.dead", partitions=1, compact_after_ms=1)
        await prices(client, "a=1", "b=2", "a=3", "a=4", "b=5")
        bus.include(cache)
        await bus.advance(60)
        assert [letter.value for letter in bus.dead_letters("prices.dead")] == [b"4", b"5"]
        assert [each.dead_letters for each in (await client.summary("prices.dead")).topics] == [2]
