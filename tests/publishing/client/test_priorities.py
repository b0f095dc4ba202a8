"""Critical records do not wait behind bulk ones of the same client."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast.errors import InvalidArgumentError, OverloadedError
from tests.support.fake_bus import FakeCluster
from tests.support.waiting import eventually

CRITICAL, NORMAL, BULK = 1, 2, 3


async def test_each_priority_has_a_stream_of_its_own() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("t")
        cluster.room_for_bulk.clear()
        bulk = bus.publish("t", b"bulk", priority="bulk")
        bus.send("t", b"sent", priority="bulk")
        many = asyncio.ensure_future(bus.publish_many("t", [b"many"], priority="bulk"))
        await eventually(lambda: cluster.published, interval=0)
        assert (await bus.publish("t", b"critical", priority="critical")).offset == 0
        assert (await bus.publish("t", b"as the topic")).offset == 1
        assert not bulk.done()
        cluster.room_for_bulk.set()
        await bus.drain()
        await bus.flush()
        assert (await bulk).offset == 2
        assert (await many).count == 1
        assert set(cluster.published) == {("t", CRITICAL), ("t", 0), ("t", BULK)}


async def test_topics_with_a_priority_use_its_stream() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        for topic in ("alarms", "logs", "orders"):
            await bus.create_topic(topic)
        cluster.priorities = {"alarms": CRITICAL, "logs": BULK}
        cluster.room_for_bulk.clear()
        # Taken before anything is known of the topics.
        logs = [bus.publish("logs", b"%d" % number) for number in range(3)]
        alarms = [bus.publish("alarms", b"%d" % number, "k") for number in range(3)]
        assert [ack.offset for ack in await asyncio.gather(*alarms)] == [0, 1, 2]
        assert (await bus.publish("alarms", b"3", "k")).offset == 3
        assert (await bus.publish_many("orders", [b"0"])).count == 1
        assert (await bus.publish_many("alarms", [b"4"])).count == 1
        assert not any(ack.done() for ack in logs)
        cluster.room_for_bulk.set()
        await asyncio.gather(*logs)
        assert cluster.values("logs") == [[b"0", b"1", b"2"]]
        assert cluster.values("alarms") == [[b"0", b"1", b"2", b"3", b"4"]]


async def test_publish_many_looks_up_the_topics_priority_first() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("alarms")
        cluster.priorities = {"alarms": CRITICAL}
        assert (await bus.publish_many("alarms", [b"0", b"1"])).count == 2
        assert set(cluster.published) == {("alarms", CRITICAL)}


@pytest.mark.parametrize("flush", [True, False])
async def test_records_are_not_lost_when_their_topic_moves_them_to_another_stream(flush: bool) -> None:
    async with FakeCluster(1) as cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("logs")
            cluster.priorities = {"logs": BULK}
            bus.send("logs", b"0")
            if flush:
                await bus.flush()
                assert cluster.values("logs") == [[b"0"]]
        assert cluster.values("logs") == [[b"0"]]


async def test_a_changed_topic_priority_is_picked_up() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("logs")
        cluster.priorities = {"logs": BULK}
        await bus.publish("logs", b"0")
        cluster.priorities = {"logs": NORMAL}  # by somebody else
        await bus.publish("logs", b"1")
        assert cluster.published == [("logs", BULK), ("logs", NORMAL)]


async def test_an_invalid_priority_is_refused() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("t")
        for call in (
            lambda: bus.publish("t", b"", priority="urgent"),
            lambda: bus.publish("t", b"", idempotency_key="k", priority="urgent"),
            lambda: bus.send("t", b"", priority=""),
        ):
            with pytest.raises(InvalidArgumentError, match="critical, normal or bulk"):
                call()
        with pytest.raises(InvalidArgumentError, match="critical, normal or bulk"):
            await bus.publish_many("t", [b""], priority=3)  # type: ignore[arg-type]
        with pytest.raises(InvalidArgumentError, match="critical, normal or bulk"):
            await bus.create_topic("u", priority="urgent")


@pytest.mark.parametrize("keyed", [False, True])
async def test_new_bulk_topics_get_no_buffer_of_their_own(keyed: bool) -> None:
    async with (
        FakeCluster(1) as cluster,
        holdfast.connect(cluster.endpoints, max_buffered_bytes=10_000) as bus,
    ):
        await bus.create_topic("orders")
        topics = [f"logs-{number}" for number in range(5)]
        for topic in topics:
            await bus.create_topic(topic)
            cluster.priorities[topic] = BULK
        cluster.refusals = dict.fromkeys(topics, OverloadedError("no capacity", retry_after_ms=100))
        published = []
        for topic in topics:
            published += [
                bus.publish(topic, bytes(900), idempotency_key=f"{n}" if keyed else None) for n in range(9)
            ]
            for _ in range(3):
                await bus.topic(topic)  # The publisher's lookup has ended by now.
        assert 10_000 < bus.health().buffered_bytes <= 20_000, "one buffer for bulk, one for new topics"
        cluster.refusals = {}
        outcomes = await asyncio.gather(*published, return_exceptions=True)
        assert {type(outcome) for outcome in outcomes} == {holdfast.Ack, OverloadedError}
        assert bus.health().buffered_bytes == 0
        await asyncio.gather(*[bus.publish("orders", bytes(900)) for _ in range(9)])


async def test_records_with_and_without_idempotency_keys_share_one_buffer() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints, max_buffered_bytes=1000) as bus:
        await bus.create_topic("t")
        first = bus.publish("t", bytes(800))
        with pytest.raises(OverloadedError):
            await bus.publish("t", bytes(800), idempotency_key="k")
        await bus.drain()
        await asyncio.gather(first, bus.publish("t", bytes(800), idempotency_key="k"))


@pytest.mark.parametrize("keyed", [False, True])
async def test_a_topic_that_becomes_bulk_leaves_the_default_lane(keyed: bool) -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints, max_buffered_bytes=1000) as bus:
        for topic in ("logs", "orders"):
            await bus.create_topic(topic)
        await bus.publish("logs", b"0", idempotency_key="0" if keyed else None)
        cluster.priorities = {"logs": BULK}
        bus._forget("logs")  # This is what change_topic does, which the fake cluster lacks.
        await bus.publish("logs", b"1", idempotency_key="1" if keyed else None)
        bulk = bus.publish("logs", bytes(800), idempotency_key="2" if keyed else None)
        await asyncio.gather(bulk, bus.publish("orders", bytes(800)))


async def test_a_topic_keeps_its_lane_while_records_are_in_flight() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("logs")
        await bus.publish("logs", b"0")
        cluster.priorities = {"logs": BULK}
        producers = bus._open_session().producers
        sent = bus.publish("logs", b"1")
        producers.lanes.assign("logs", BULK)
        assert producers.lanes.of("logs") is producers.lanes.default
        await sent
        producers.lanes.assign("logs", BULK)
        assert producers.lanes.of("logs").priority == BULK
