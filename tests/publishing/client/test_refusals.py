"""Clients whose records are refused early: by a broker, a quota, or a group that is behind."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast.client.transport.backoff import Backoff
from holdfast.errors import OverloadedError, PermissionDeniedError, QuotaExceededError, StorageFullError
from tests.support.fake_bus import FakeCluster
from tests.support.waiting import eventually

#: Seconds for what is to succeed, however busy the machine is.
PATIENCE = 30.0


def refusal(topic: str, retry_after_ms: int = 10_000) -> QuotaExceededError:
    return QuotaExceededError("no more", metadata={"topic": topic}, retry_after_ms=retry_after_ms)


@pytest.mark.parametrize("key", [None, "once"])
async def test_other_topics_go_on(key: str | None) -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("full")
        await bus.create_topic("free")
        cluster.refusals["full"] = refusal("full")
        waits = bus.publish("full", b"1", idempotency_key=key)
        async with asyncio.timeout(PATIENCE):
            # Behind the first one in its stream: refused with it, and sent again without it.
            for number in range(20):
                await bus.publish("free", b"%d" % number)
            await eventually(lambda: bus.health().refusals, interval=0.001)
        assert not waits.done()
        assert cluster.takes_refusals
        assert bus.health().waiting_records == 1
        assert bus.health().paused_seconds >= 10
        waits.cancel()
        await bus._open_session().abandon()  # else it would wait for its time


@pytest.mark.parametrize("may_resume", [True, False])
async def test_refused_records_are_stored_after_the_retry_delay(may_resume: bool) -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        cluster.may_resume = may_resume
        await bus.create_topic("t")
        cluster.refusals["t"] = refusal("t", retry_after_ms=20)
        futures = [bus.publish("t", b"%d" % number) for number in range(10)]
        async with asyncio.timeout(PATIENCE):
            await eventually(lambda: bus.health().refusals >= 3, interval=0.001)
            cluster.refusals.clear()
            acks = await asyncio.gather(*futures)
        assert [ack.offset for ack in acks] == list(range(10))
        assert bus.health().waiting_records == 0
        # A busy broker takes in few new streams.
        assert (cluster.publish_streams == 1) == may_resume


async def test_requests_behind_a_refused_one_come_in_their_order() -> None:
    async with (
        FakeCluster(1) as cluster,
        holdfast.connect(cluster.endpoints, batch_bytes=1000, max_in_flight=4) as bus,
    ):
        for topic in ("busy", "free"):
            await bus.create_topic(topic)
        futures = []
        for turn in range(5):
            if turn % 2:
                cluster.refusals["busy"] = refusal("busy", retry_after_ms=10)
            else:
                cluster.refusals.clear()
            futures += [
                bus.publish(topic, b"%03d" % (turn * 50 + number) * 20)
                for number in range(50)
                for topic in ("busy", "free")
            ]
            refused = bus.health().refusals
            async with asyncio.timeout(PATIENCE):
                while turn % 2 and bus.health().refusals == refused:
                    await asyncio.sleep(0.001)
        cluster.refusals.clear()
        async with asyncio.timeout(PATIENCE):
            await asyncio.gather(*futures)
        for topic in ("busy", "free"):
            assert [value[:3] for value in cluster.values(topic)[0]] == [
                b"%03d" % number for number in range(250)
            ]
        assert cluster.publish_streams == 1


@pytest.mark.parametrize("key", [None, "once"])
async def test_a_caller_may_choose_to_fail_at_once(key: str | None) -> None:
    async with (
        FakeCluster(1) as cluster,
        holdfast.connect(cluster.endpoints, when_refused="fail") as bus,
    ):
        await bus.create_topic("full")
        await bus.create_topic("free")
        await bus.publish("full", b"0", idempotency_key=key and "first", timeout=PATIENCE)
        cluster.refusals["full"] = refusal("full")
        with pytest.raises(QuotaExceededError, match="no more"):
            await bus.publish("full", b"1", idempotency_key=key)
        asked = cluster.requests, len(cluster.calls)
        cluster.refusals.clear()
        # The broker is not even asked before the time that it has named.
        with pytest.raises(QuotaExceededError) as caught:
            await bus.publish("full", b"2", idempotency_key=key)
        assert 0 < caught.value.retry_after_ms <= 15_000
        assert (cluster.requests, len(cluster.calls)) == asked
        await bus.publish("free", b"3", idempotency_key=key, timeout=PATIENCE)
        assert cluster.values("full") == [[b"0"]]


@pytest.mark.parametrize("key", [None, "once"])
async def test_a_caller_that_fails_at_once_waits_for_no_long_pause_and_no_full_disk(key):
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints, when_refused="fail") as bus:
        await bus.create_topic("slow")
        await bus.create_topic("full")
        cluster.pauses["slow"] = 60_000
        await bus.publish("slow", b"0", idempotency_key=key and "first", timeout=PATIENCE)
        with pytest.raises(OverloadedError, match="pause of 60000 ms") as caught:
            await bus.publish("slow", b"1", idempotency_key=key)
        assert caught.value.retry_after_ms > 1_000
        cluster.refusals["full"] = StorageFullError("no room")
        with pytest.raises(StorageFullError):
            await bus.publish("full", b"2", idempotency_key=key)
        cluster.refusals.clear()
        await bus.publish("full", b"3", idempotency_key=key, timeout=PATIENCE)
        assert cluster.values("full") == [[b"3"]]


async def test_a_caller_fails_at_once_for_as_long_as_the_stream_backs_off(monkeypatch):
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints, when_refused="fail") as bus:
        await bus.create_topic("t")
        await bus.publish("t", b"0", timeout=PATIENCE)
        monkeypatch.setattr(Backoff, "delay", lambda *_: 600.0)
        cluster.refusals["t"] = OverloadedError("full", metadata={"cause": "load"}, retry_after_ms=1)
        with pytest.raises(OverloadedError):
            await bus.publish("t", b"1")
        with pytest.raises(OverloadedError) as caught:
            await bus.publish("t", b"2", timeout=1.0)
        assert caught.value.retry_after_ms > 500_000


async def test_all_ways_to_publish_fail_at_once() -> None:
    async with (
        FakeCluster(1) as cluster,
        holdfast.connect(cluster.endpoints, when_refused="fail") as bus,
    ):
        await bus.create_topic("t")
        await bus.publish("t", b"0", timeout=PATIENCE)
        cluster.refusals["t"] = OverloadedError("full", metadata={"cause": "load"}, retry_after_ms=30_000)
        bus.send("t", b"1")
        with pytest.raises(OverloadedError, match="full"):
            await bus.flush()
        with pytest.raises(OverloadedError, match="full"):
            bus.send("t", b"2")
        with pytest.raises(OverloadedError, match="full"):
            await bus.publish_many("t", [b"3"])
        assert cluster.values("t") == [[b"0"]]


async def test_a_grant_that_was_taken_back_fails_no_other_topic() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        for topic in ("closed", "free"):
            await bus.create_topic(topic)
            await bus.publish(topic, b"0", timeout=PATIENCE)
        cluster.faults.append("denied")
        denied = bus.publish("closed", b"1")
        others = []
        while not denied.done():
            others.append(bus.publish("free", b"%d" % len(others)))
            await asyncio.sleep(0)
        with pytest.raises(PermissionDeniedError):
            await denied
        acks = await asyncio.gather(*others)
        assert [ack.offset for ack in acks] == list(range(1, len(others) + 1))


async def test_a_pause_hint_delays_later_records_of_its_topic_only() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("slow")
        await bus.create_topic("free")
        cluster.pauses["slow"] = 60_000
        async with asyncio.timeout(PATIENCE):
            await bus.publish("slow", b"0")
            waits = bus.publish("slow", b"1")
            for number in range(20):
                await bus.publish("free", b"%d" % number)
        assert not waits.done()
        assert cluster.values("slow") == [[b"0"]]
        assert bus.health().refusals == 0
        waits.cancel()
        await bus._open_session().abandon()


async def test_a_broker_that_fails_is_left_for_another() -> None:
    async with FakeCluster(2) as cluster, holdfast.connect(cluster.endpoints[0], breaker_failures=2) as bus:
        await bus.create_topic("t")
        # It leads and answers questions, but each stream to it breaks.
        cluster.broken = {0}
        await bus.publish("t", b"0", timeout=PATIENCE)
        assert cluster.leader == 0
        assert bus.health().circuit_openings >= 1
        assert bus.health().retries >= 2
        assert cluster.values("t") == [[b"0"]]


async def test_many_records_wait_for_the_buffer_but_not_for_a_broker_that_refuses() -> None:
    async with (
        FakeCluster(1) as cluster,
        holdfast.connect(
            cluster.endpoints, when_refused="fail", max_buffered_bytes=1000, batch_bytes=500
        ) as bus,
    ):
        await bus.create_topic("t")
        values = [bytes(200)] * 20
        assert (await bus.publish_many("t", values)).count == 20
        cluster.refusals["t"] = refusal("t", retry_after_ms=30_000)
        with pytest.raises(QuotaExceededError) as caught:
            await bus.publish_many("t", values, timeout=10)
        assert caught.value.retry_after_ms > 0
        assert bus.health().waiting_records == 0
