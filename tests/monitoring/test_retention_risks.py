"""A record that has used half of its retention needs a person, unless its reader is catching up."""

import os
from types import SimpleNamespace

import pytest

import holdfast
from holdfast import BacklogLimit, GroupDefinition, RetryLater
from holdfast.cli.output.groups import _describe
from holdfast.cluster.delivery.log.retention_use import RetentionUse
from holdfast.operations.checkup import check_up
from holdfast.rpc.services.monitoring.retention_risks import RetentionWatch, TopicReader
from holdfast.testing import TestBus

HOUR = SimpleNamespace(id=1, name="t", retention_ms=3_600_000)


@pytest.mark.parametrize(
    ("minutes", "at_risk"),
    [
        pytest.param([(1, 28), (1, 29), (1, 30), (1, 31)], "...x", id="stands still"),
        pytest.param([(1, 40), (2, 40.5), (3, 41)], ".xx", id="is too slow"),
        pytest.param([(1, 59), (2, 55), (2, 56), (3, 52)], "....", id="catches up in steps"),
        pytest.param([(1, 59), *((2, age) for age in range(35, 42))], "......xx", id="stalls afterwards"),
        pytest.param([(5, 35), (6, 34), (1, 55), (2, 54)], "....", id="is moved back"),
        pytest.param([(-1, 59), (-2, 50), (-3, 45)], ".xx", id="is overtaken by retention"),
    ],
)
def test_only_a_falling_share_is_excused(minutes, at_risk):
    """Each minute has the reader's offset and the record's age. A negative offset is the first one kept."""
    watch, found = RetentionWatch(), ""
    for minute, (offset, age) in enumerate(minutes):
        now_us = minute * 60_000_000
        use = RetentionUse(HOUR, 0, abs(offset), offset < 0, now_us - int(age * 60e6), 0.0, 0)
        found += "x" if watch.look([(TopicReader("group", "g", "g"), use, now_us)]) else "."
    assert found == at_risk


@pytest.fixture
async def world():
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus) as test, bus:
        await bus.create_topic("t", partitions=1, retention_ms=200_000)
        yield test, bus


async def risks(test, bus, seconds=10):
    """Return the titles of the findings, after the broker has watched for some seconds."""
    await bus.summary(failures_only=True)
    await test.advance(seconds)
    return [it.title for it in (await check_up(bus, limit=9)).findings if it.kind == "retention_risk"]


async def test_an_endless_postponement_is_on_time_only_until_half_of_the_retention(world):
    test, bus = world

    @test.subscriber("t", group="g", ack_timeout=120)
    async def work(value: int):
        raise RetryLater(60)

    await bus.publish("t", 1)
    assert (await risks(test, bus, 90), (await check_up(bus, limit=9)).on_time) == ([], {"g"})
    await test.advance(20)
    assert await risks(test, bus) == ["Group g may lose records of t: one has used 60% of the retention"]
    assert (await check_up(bus, limit=9)).on_time == set()
    lines = _describe(await bus.group("g"), await bus.diagnose_group("g"), None)
    assert "warning: a record has used 60% of the retention of t, and the group is not catching up" in lines


@pytest.mark.parametrize(("batches", "large"), [(8, 2), (80, 20)])
@pytest.mark.parametrize("needs_large", [False, True])
async def test_size_counts_bytes_and_not_records(world, batches, large, needs_large):
    test, bus = world
    await bus.change_topic("t", retention_ms=0, retention_bytes=1_100_000)
    sizes = [800_000 // large] * large + [10] * (batches - large)
    for at, size in enumerate(reversed(sizes) if needs_large else sizes):
        if at == (batches - large if needs_large else large):
            await bus.create_group(
                "g",
                GroupDefinition(
                    topics=["t"],
                ),
            )
            await bus.seek_group("g", "t", "latest")
        await bus.publish("t", os.urandom(size))
    expected = ["Group g may lose records of t: one has used 73% of the retention"]
    assert await risks(test, bus, 60) == expected * needs_large


async def test_a_named_replay_is_at_risk_only_within_its_window(world):
    test, bus = world
    await bus.create_group("g", GroupDefinition(topics=["t"]))
    await bus.publish("t", 1)
    await bus.settle([it.token for it in await bus.receive("g", wait=5)])
    await bus.start_replay("fix", "g", start="earliest")
    await test.advance(110)
    assert await risks(test, bus) == ["Replay fix may lose records of t: one has used 60% of the retention"]
    await bus.settle([it.token for it in await bus.receive("g", wait=5, takes_replays=True)])
    assert await risks(test, bus) == []


async def test_a_route_is_at_risk_while_it_waits(world):
    test, bus = world
    await bus.create_topic("copy")
    await bus.set_route("r", "t", to="copy")
    await bus.publish("t", 1)
    await test.advance(110)
    assert await risks(test, bus) == []
    await bus.change_topic("copy", backlog=[BacklogLimit("g", max_records=1)])
    async with bus.join("g", GroupDefinition(topics=["copy"], ack_timeout=120)) as member:
        await anext(aiter(member))
        await test.advance(5)
        await bus.publish("t", 2)
        await test.advance(110)
        assert await risks(test, bus) == ["Route r may lose records of t: one has used 60% of the retention"]


async def test_progress_within_an_archived_chunk_counts_and_needs_no_fetch(world):
    test, bus = world
    await bus.set_archive("/archive")
    await bus.change_topic("t", retention_ms="100m", archive_after_ms="10m")
    for number in range(8):
        await bus.publish("t", number)
        await test.advance(60)
    await test.advance("55m")
    assert (await bus.archive_status()).topics[0].records == 8
    await bus.create_group("g", GroupDefinition(topics=["t"]))
    await bus.seek_group("g", "t", 1)
    requests = test._broker.bucket.requests.total()
    await bus.summary(failures_only=True)
    assert test._broker.bucket.requests.total() == requests
    assert len(await risks(test, bus, 60)) == 1
    await bus.seek_group("g", "t", 5)
    assert await risks(test, bus) == []
