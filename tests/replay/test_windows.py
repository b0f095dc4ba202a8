"""Every reader finds the same records in a window, and reports what is missing from it."""

from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

import holdfast
from holdfast import Record, RejectRecord
from holdfast.errors import OffsetOutOfRangeError, UnknownRouteError
from holdfast.testing import TestBus

DAY = timedelta(days=1)


@asynccontextmanager
async def opened(**settings):
    client = holdfast.connect("unused:1")
    async with TestBus(client) as bus:
        await client.create_topic("orders", partitions=1, **settings)
        await client.create_topic("copies", partitions=1)
        yield bus, client


async def publish(bus, client, count):
    texts = list(map(str, range(count)))
    await client.publish_many("orders", texts, keys=texts)
    await bus.settle()


async def read(client, topic="orders", **options):
    return [int(record.value) async for record in client.replay(topic, **options)]


def billing(bus, rejects=lambda record: False, topics="orders", **options):
    replayed = []

    @holdfast.subscriber(topics, group="billing", on_replay="run", **options)
    async def bill(record: Record) -> None:
        if rejects(record):
            raise RejectRecord("a bug")
        if record.replay:
            replayed.append(record.offset)

    bus.include(bill)
    return replayed


def counts(info):
    return info.handled, info.filtered, info.dead, info.missed, info.unsettled


@pytest.mark.parametrize(
    "options",
    [
        {"ordering": "key"},
        {"ordering": "none"},
        {"ordering": "key", "fair_by": "key"},
        {"ordering": "key", "semantics": "exactly_once"},
    ],
    ids=str,
)
@pytest.mark.parametrize("parked", [{2}, {0, 1, 7, 15, 19}], ids=str)
async def test_a_named_replay_covers_the_settled_records_behind_parked_ones(options, parked):
    async with opened() as (bus, client):
        replayed = billing(bus, lambda record: not record.replay and record.offset in parked, **options)
        for number in range(20):
            await client.publish("orders", "x", key=str(number))
        await bus.advance(1)
        await client.start_replay("fix", "billing", start="earliest", rate=2)
        await bus.advance(3.2)
        bus.restart_broker()
        await bus.advance(60)
        info = await client.replay_info("fix")
        assert sorted(replayed) == sorted(set(range(20)) - parked)
        assert counts(info) == (len(replayed), 0, 0, 0, len(parked))
        assert (info.state, info.total) == ("done", len(replayed))
        assert f"left to the live group: {len(parked)}" in info.reason


async def test_gaps_in_several_chunks_of_acks_are_left_out():
    async with opened() as (bus, client):
        where = "key in ['5', '4095', '4096', '4097', '8192', '8200']"
        replayed = billing(
            bus, lambda it: not it.replay and it.offset in (4095, 4096, 8192), ordering="none", where=where
        )
        await publish(bus, client, 8300)
        await bus.advance(1)
        await client.start_replay("fix", "billing", start=3, end=8250)
        await bus.advance(1)
        assert replayed == [5, 4097, 8200]
        assert counts(await client.replay_info("fix")) == (3, 8241, 0, 0, 3)


async def test_a_replay_whose_matches_all_die_does_not_read_like_a_success():
    async with opened() as (bus, client):
        billing(bus, lambda record: record.replay, dead_letter="letters")
        await publish(bus, client, 5)
        await client.start_replay("fix", "billing", start="earliest", where="json < 2")
        await bus.advance(1)
        info = await client.replay_info("fix")
        assert info.in_words() == "0 of 5 records handled, 3 filtered, 2 dead, 0 missed"
        assert info.reason.startswith("no record was handled; records that became dead letters")


@pytest.mark.parametrize("topics", ["orders", ["orders", "copies"]], ids=str)
async def test_a_replay_misses_the_rest_of_a_deleted_topic(topics):
    async with opened() as (bus, client):
        billing(bus, topics=topics)
        await publish(bus, client, 10)
        await client.start_replay("fix", "billing", start="earliest", rate=1)
        await bus.advance(2.5)
        await client.delete_topic("orders")
        await client.create_topic("orders")
        info = await client.replay_info("fix")
        assert (info.state, info.total, counts(info)) == ("done", 10, (3, 0, 0, 7, 0))


async def join_at(client, start):
    async with client.join(
        "new", holdfast.GroupDefinition(topics=["orders"], start=start, time_basis="record")
    ) as member:
        await anext(aiter(member))


READERS = {
    "replay": lambda client, start: read(client, start=start),
    "merged": lambda client, start: read(client, ["orders"], start=start),
    "seek": lambda client, start: client.seek_group("billing", "orders", start, time_basis="record"),
    "new route": lambda client, start: client.set_route(
        "new", "orders", to="copies", start=start, time_basis="record"
    ),
    "moved route": lambda client, start: client.seek_route("old", start, time_basis="record"),
    "new group": join_at,
}


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("removed", [True, False])
async def test_a_start_time_is_reported_exactly_if_retention_removed_a_record_from_it_on(
    reader, removed, caplog
):
    async with opened(retention_ms=60_000) as (bus, client):
        billing(bus)
        await client.set_route("old", "orders", to="copies")
        # The event time lies ahead of the append time, so the topic's retention does not give it away.
        time = bus.clock.now() + DAY
        for _ in range(2):
            await client.publish("orders", "1", timestamp=time)
        await bus.advance(200)
        await client.publish("orders", "2", timestamp=time + DAY)
        await READERS[reader](client, time + timedelta(microseconds=not removed))
        said = " ".join(
            each.getMessage() for each in caplog.records if each.name.startswith("holdfast.client")
        )
        assert ("retention has already removed up to 2 records" in said) == removed
        with pytest.raises(OffsetOutOfRangeError, match="retention"):
            await client.start_replay("fix", "billing", start=time)


async def test_a_window_tests_each_time_and_a_position_only_the_first():
    async with opened() as (bus, client):
        replayed, zero = billing(bus), bus.clock.now() - 30 * DAY
        for day in (1, 10, 2, 20, 11):
            await client.publish("orders", str(day), timestamp=zero + day * DAY)
        await bus.settle()
        window = {"start": zero + 10 * DAY, "end": zero + 20 * DAY}
        await client.start_replay("fix", "billing", **window)
        await client.set_route("r", "orders", to="copies", start=window["start"], time_basis="record")
        await bus.advance(1)
        assert await read(client, **window) == await read(client, ["orders"], **window) == [10, 11]
        assert replayed == [1, 4]
        assert await read(client, "copies") == [10, 2, 20, 11]


async def test_a_cut_has_a_value_of_each_key_for_as_long_as_compaction_waits():
    async with opened(compact_after_ms=600_000) as (bus, client):
        await client.publish("orders", "1", key="a")
        cut = await client.cut()
        await client.publish("orders", "2", key="a")
        await bus.advance(599)
        assert await read(client, end=cut) == [1]
        await bus.advance(3_600)
        assert (await read(client, end=cut), await read(client, start=cut)) == ([], [2])


async def test_a_corrected_route_is_moved_back():
    async with opened() as (bus, client):
        await client.set_route("r", "orders", to="copies", where="json > 3")
        await publish(bus, client, 5)
        await client.set_route("r", "orders", to="copies", where="json > 0")
        await client.seek_route("r", 2)
        route = await client.wait_for_route("r")
        assert (await read(client, "copies"), route.routed, route.missed) == ([4, 2, 3, 4], 4, 0)
        with pytest.raises(OffsetOutOfRangeError):
            await client.seek_route("r", 6)
        with pytest.raises(UnknownRouteError):
            await client.seek_route("other", "earliest")


async def test_a_current_table_reports_no_silence_after_a_long_advance():
    async with opened() as (bus, client), client.table("orders") as table:
        bus.restart_broker()
        await bus.advance(104_400)
        assert table.silence < 5


async def test_a_replay_misses_the_rest_of_a_topic_that_its_group_no_longer_reads():
    async with opened() as (bus, client):
        await client.put_group("billing", holdfast.GroupDefinition(topics=["orders", "copies"]))
        await publish(bus, client, 10)
        await client.seek_group("billing", None, "latest")
        await client.start_replay("fix", "billing", start=4, topics=["orders"])
        await client.put_group("billing", holdfast.GroupDefinition(topics=["copies"]))
        await bus.advance(600)
        info = await client.replay_info("fix")
        assert (info.state, counts(info)) == ("done", (0, 0, 0, 6, 0))


@pytest.mark.parametrize("ordering", ["key", "none"])
async def test_a_replay_passes_holes_before_in_and_behind_its_gaps(ordering):
    async with opened() as (bus, client):
        replayed = billing(bus, lambda it: not it.replay and it.offset in (3, 6), ordering=ordering)
        for number in range(10):
            await client.publish("orders", "x", key=str(number))
        await bus.advance(1)
        await client.start_replay("fix", "billing", start="earliest", rate=0.1)
        for key in "2347":
            await client.erase("orders", key)
        await bus.advance(100)
        assert replayed == [0, 1, 5, 8, 9]
        assert counts(await client.replay_info("fix")) == (5, 3, 0, 0, 2)
