"""Timers on three brokers in virtual time, while their topic takes no records or a clock is wrong."""

import asyncio
import logging

import pytest

from holdfast import BacklogLimit, GroupDefinition
from holdfast.chaos.sim.environment.disk import EMPTY_DISK
from holdfast.cluster.levels import LATEST
from tests.support.sim_stage import OPTIONS, Stage

HOUR_S = 3_600


@pytest.fixture
def stage(caplog):
    caplog.set_level(logging.WARNING, "holdfast")
    made = Stage(level=LATEST)
    yield made
    made.front.close()
    assert made.front.loops.errors == []


def play(stage, story):
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("mail", partitions=1)
            await story(bus)

    stage.run(main(), process, 200.0)


async def values(bus, topic="mail"):
    return [record.value async for record in bus.replay(topic, linearizable=True)]


def test_a_backlog_limit_holds_the_timers_of_its_topic_alone(stage, caplog):
    async def story(bus):
        await bus.create_topic("slow", partitions=1, backlog=[BacklogLimit("g", max_records=2)])
        async with bus.join("g", GroupDefinition(topics=["slow"])) as member:
            for topic in ("slow", "mail"):
                await bus.publish_later(topic, b"late", delay=2)
            async with bus.transaction() as tx:
                tx.publish("slow", b"1")
                tx.publish("slow", b"2")
            await asyncio.sleep(4)
            assert (await values(bus, "slow"), await values(bus)) == ([b"1", b"2"], [b"late"])
            assert caplog.text.count("of topic slow are late") == 1
            assert "publish again" not in caplog.text
            async for record in member:
                record.ack()
                if record.value == b"late":
                    break
        assert await values(bus, "slow") == [b"1", b"2", b"late"]

    play(stage, story)


def test_a_full_disk_makes_timers_late_and_loses_none(stage, caplog):
    def leave(free):
        for node in stage.sim.nodes.values():
            node.store.disk_free = free

    async def story(bus):
        await bus.set_schedule("s", "mail", b"tick", every=3, missed="all")
        await bus.publish_later("mail", b"late", delay=3)
        await bus.publish_later("mail", b"cancelled", delay=3, name="c")
        leave(200 << 20)  # This is within the reserve.
        await asyncio.sleep(6.5)
        assert await values(bus) == []
        assert "of topic mail are late" in caplog.text
        assert await bus.cancel_delayed("mail", "c")
        leave(EMPTY_DISK)
        await asyncio.sleep(2)
        assert await values(bus) == [b"tick", b"late", b"tick"]

    play(stage, story)


def test_a_short_jump_of_the_clock_fires_nothing(stage):
    async def story(bus):
        await bus.publish_later("mail", b"in an hour", delay=HOUR_S)
        await bus.publish_later("mail", b"on time", delay=2)
        stage.sim.leader().clock.wall_skew_us += 2 * HOUR_S * 1_000_000
        await asyncio.sleep(3)
        assert await values(bus) == [b"on time"]
        stage.sim.leader().clock.wall_skew_us = 0
        await asyncio.sleep(2)
        assert await values(bus) == [b"on time"]

    play(stage, story)


def test_a_jump_that_lasts_for_a_minute_counts(stage):
    async def story(bus):
        await bus.publish_later("mail", b"in an hour", delay=HOUR_S)
        stage.sim.leader().clock.wall_skew_us += 2 * HOUR_S * 1_000_000
        await asyncio.sleep(58)
        assert await values(bus) == []
        await asyncio.sleep(5)
        assert await values(bus) == [b"in an hour"]

    play(stage, story)
