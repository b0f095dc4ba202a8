"""Retries and first attempts share a worker's time, and a killed worker stalls no other."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast import Breaker, Record, Retry, RetryLater, subscriber
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World, definition
from tests.support.testbus import publish_at_once


@pytest.mark.parametrize(
    ("slots", "bad", "keys", "options"),
    [
        (16, 1_000, 0, {}),
        (1, 20, 0, {}),
        (3, 50, 0, {"ordering": "none"}),
        (4, 50, 4, {}),
        (4, 50, 0, {"prefetch": 40}),
        (4, 50, 0, {"batch": 3}),
        (4, 50, 0, {"fair_by": "key"}),
    ],
    ids=str,
)
async def test_healthy_records_and_slow_retries_each_get_a_share_of_the_time(
    slots: int, bad: int, keys: int, options: dict[str, Any]
) -> None:
    spent = {b"good": 0.0, b"bad": 0.0}

    async def one(record: Record) -> None:
        if record.value == b"bad" and record.attempt == 1:
            raise RetryLater
        seconds = 10 if record.value == b"bad" else 1
        await bus.clock.sleep(seconds)
        spent[record.value] += seconds
        if record.value == b"bad":
            raise RetryLater

    async def many(records: list[Record]) -> None:
        await one(records[0])

    async with TestBus() as bus:
        handle = many if "batch" in options else one
        bus.subscriber("t", group="g", concurrency=slots, **{"ordering": "key", **options})(handle)
        await publish_at_once(bus, bad, bad, b"bad", prefix=b"bad")
        await bus.advance(15)
        good = 160 * slots * options.get("batch", 1)
        await publish_at_once(bus, good, keys or good, b"good", prefix=b"good")
        await bus.advance(20)
        spent.update(dict.fromkeys(spent, 0.0))
        await bus.advance(140)
    good, retries = (seconds / (140 * slots) for seconds in spent.values())
    print(f"healthy records had {good:.0%} of the time, and retries {retries:.0%}")
    assert good >= 0.4
    assert retries >= 0.3


async def test_the_trial_of_a_breaker_is_a_first_attempt() -> None:
    async with TestBus() as bus:

        @bus.subscriber("t", group="g", ordering="key", concurrency=16, breaker=Breaker(rest=5))
        async def handle(record: Record) -> None:
            if record.value == b"bad":
                raise RetryLater

        await publish_at_once(bus, 5, 5, b"bad", prefix=b"bad")
        await bus.advance(45)
        await publish_at_once(bus, 20, 20, b"good", prefix=b"good")
        await bus.advance(6)
        assert sum(record.value == b"good" for record in bus.calls("g")) == 20


async def test_a_survivor_with_a_long_call_takes_lost_and_new_records() -> None:
    @subscriber("t", group="g", ordering="none", concurrency=4)
    async def handle(record: Record) -> None:
        await bus.clock.sleep(600)

    async with TestBus() as bus:
        victim = bus.include(handle)
        await bus.publish("t", b"lost")
        await bus.settle()
        bus.kill(victim)
        bus.include(handle)
        for value in (b"long", b"new"):
            await bus.publish("t", value)
            await bus.advance(5)
        assert [record.value for record in bus.calls("g")] == [b"lost", b"long", b"lost", b"new"]


@pytest.mark.parametrize("attempts", [2, 3, 5])
async def test_a_record_that_kills_is_the_only_dead_letter(attempts: int) -> None:
    @subscriber(
        "t", group="g", ordering="key", concurrency=8, retry=Retry(attempts=attempts), dead_letter="d"
    )
    async def handle(record: Record) -> None:
        if record.value == b"kills":
            bus.clock.call_later(0.1, lambda: bus.kill(bus.members[0]))
        await bus.clock.sleep(1)

    async with TestBus() as bus:
        await publish_at_once(bus, 1, 1, b"kills", prefix=b"kills")
        await publish_at_once(bus, 12, 12, b"good", prefix=b"good")
        for _ in range(attempts + 3):
            bus.include(handle)
            await bus.advance(30)
        assert [record.value for record in bus.records("d")] == [b"kills"]
        assert {record.attempt for record in bus.calls("g") if record.value == b"good"} == {1}


def test_a_due_retry_goes_before_the_backlog_of_a_worker_with_one_slot() -> None:
    world = World({"t": 1})
    world.publish("t", 0, b"fails", b"a", b"b", b"c")
    group = definition(ordering=bus_pb2.ORDERING_KEY)
    worker = Client(world, "a", definition=group, own_topics=True, credits=1)
    world.run()
    worker.nack(("t", 0, 0), delay_ms=0)
    world.advance(1)
    world.leader.credit(worker.session, 1)
    world.run()
    assert worker.seen == [("t", 0, 0)] * 2
