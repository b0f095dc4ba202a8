"""Three brokers in virtual time, whose leader's clock is a year ahead for a while."""

from __future__ import annotations

import asyncio
import logging

import pytest

from holdfast import GroupDefinition
from holdfast.cluster.levels import LATEST
from holdfast.errors import FailedPreconditionError, HoldfastError
from holdfast.rpc.settings import Maintenance
from tests.support.sim_stage import OPTIONS, Stage

YEAR_US = 365 * 86_400_000_000
WEEK_MS = 7 * 86_400_000
WAIT_S = 20


@pytest.fixture
def stage(caplog):
    caplog.set_level(logging.INFO, "holdfast")
    maintenance = Maintenance(interval_ms=500, clock_jump_wait_ms=WAIT_S * 1000)
    made = Stage(level=LATEST, maintenance=maintenance)
    yield made
    made.front.close()
    assert made.front.loops.errors == []


def play(stage, story):
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("week", retention_ms=WEEK_MS)
            await bus.create_topic("short", retention_ms=2_000)
            await bus.publish("week", b"from before")
            await story(bus)

    stage.run(main(), process, 200.0)


async def values(bus, topic, **window):
    return [record.value async for record in bus.replay(topic, linearizable=True, **window)]


async def glitch(stage, bus):
    """Put the leader's clock a year ahead for two seconds."""
    clock = stage.sim.leader().clock
    clock.wall_skew_us += YEAR_US
    await bus.publish("week", b"during")
    await asyncio.sleep(2)
    clock.wall_skew_us -= YEAR_US


async def ahead_s(stage, bus):
    """Return how far in the future a new record is stamped."""
    await bus.publish("week", b"probe")
    last = [record async for record in bus.replay("week", linearizable=True)][-1]
    return (last.append_time_us - stage.sim.leader().clock.wall_us()) / 1e6


def test_a_short_jump_removes_nothing_early_and_stops_neither_retention_nor_lag(stage, caplog):
    async def story(bus):
        await bus.create_group("g", GroupDefinition(topics=["short"]))
        await glitch(stage, bus)
        await asyncio.sleep(WAIT_S + 1)
        await bus.publish("short", b"x")
        await asyncio.sleep(1.5)
        for node in stage.sim.nodes.values():
            assert node.engine.stamp_us() - node.clock.wall_us() > 0.99 * YEAR_US, "followers know it too"
        assert [lag.seconds for lag in await bus.lag("g")] == [pytest.approx(1.35, abs=0.1)]
        await asyncio.sleep(2)
        assert await values(bus, "short") == []
        assert await values(bus, "week") == [b"from before", b"during"]

    play(stage, story)
    warnings = [record.message for record in caplog.records if record.levelno == logging.WARNING]
    assert any("has jumped ahead by 365 days" in text for text in warnings)
    assert any("has jumped back by 365 days" in text for text in warnings)
    assert sum("holdfast cluster rewind-clock" in text for text in warnings) == 1


@pytest.mark.parametrize("how", ["the leader's clock jumps", "a broker with such a clock begins to lead"])
def test_a_jump_that_lasts_counts_after_the_wait(stage, how):
    async def story(bus):
        leader = stage.sim.leader()
        if how == "the leader's clock jumps":
            leader.clock.wall_skew_us += YEAR_US
        else:
            other = next(node for node in stage.sim.nodes.values() if node is not leader)
            other.clock.wall_skew_us += YEAR_US
            await asyncio.sleep(WAIT_S + 1)
            await bus.transfer_leadership(other.node_id)
        await asyncio.sleep(WAIT_S - 2)
        assert await values(bus, "week") == [b"from before"]
        await asyncio.sleep(4)
        assert await values(bus, "week") == []

    play(stage, story)


def test_rewinding_holds_under_the_next_leader_and_frees_retries(stage):
    async def story(bus):
        await glitch(stage, bus)
        await bus.publish("short", b"stamped ahead")
        async with bus.join("g", GroupDefinition(topics=["week"], ordering="partition")) as member:
            records = aiter(member)
            member.nack(await anext(records), delay=3_600)
            await member.settled()
            assert await ahead_s(stage, bus) > 30_000_000
            await bus.rewind_clock()
            async with asyncio.timeout(1):
                assert (await anext(records)).value == b"from before"
        assert abs(await ahead_s(stage, bus)) < 1
        await bus.transfer_leadership()
        assert abs(await ahead_s(stage, bus)) < 1
        await asyncio.sleep(3)
        assert await values(bus, "short") == []
        assert await values(bus, "week") == [b"from before", b"during", b"probe", b"probe", b"probe"]

    play(stage, story)


def test_a_rewind_that_times_out_says_what_is_left(stage):
    async def story(bus):
        await bus.create_topic("wide", partitions=1_024)
        with pytest.raises(HoldfastError, match="From feature level 12 on, the leader finishes"):
            await bus.rewind_clock(timeout=0.005)

    play(stage, story)


def test_rewinding_to_a_clock_that_is_behind_is_refused(stage):
    async def story(bus):
        stage.sim.leader().clock.wall_skew_us -= YEAR_US
        with pytest.raises(FailedPreconditionError, match="behind the caller's; correct the wrong clock"):
            await bus.rewind_clock()
        assert await ahead_s(stage, bus) > 30_000_000

    play(stage, story)
