"""A named replay keeps the records that its condition cannot judge, as its group would."""

from __future__ import annotations

import pytest

from holdfast import Record
from tests.filters.levels import set_level

#: The condition cannot judge the records at the offsets 2 and 3.
VALUES = [{"n": 5}, {}, {"n": "5"}, b"text", {"n": 6}, {"n": 5}]


@pytest.fixture
async def bus(client, test):
    async with client:
        for topic in ("sales", "dead"):
            await client.create_topic(topic, partitions=1)
        await client.publish_many("sales", VALUES, keys=list("abcdef"))
        yield client


async def replayed(bus, test, where="json.n == 5", **options):
    """Let a group handle all records, replay them, and return the list that collects the replayed offsets."""
    offsets = []

    @test.subscriber("sales", group="totals", on_replay="run", **options)
    async def add(record: Record):
        if record.replay:
            offsets.append(record.offset)

    await test.advance(2)
    await bus.start_replay("fix", "totals", start="earliest", where=where)
    await test.advance(2)
    return offsets


@pytest.mark.parametrize(("ordering", "passed"), [("none", [0, 5]), ("key", [0, 5]), ("partition", [0])])
async def test_the_replay_parks_such_records_and_is_not_done(bus, test, ordering, passed):
    offsets = await replayed(bus, test, ordering=ordering)
    info = await bus.replay_info("fix")
    assert (sorted(offsets), info.state, info.retrying) == (passed, "running", 2)
    assert "holdfast group retries totals --replay fix" in info.reason
    await bus.discard_record("totals", "sales[0]@3", replay="fix")
    await bus.retry_record("totals", "sales[0]@2", replay="fix")
    await test.advance(2)
    info = await bus.replay_info("fix")
    assert (sorted(offsets), info.state, info.filtered, info.dead) == ([0, 2, 5], "done", 2, 1)


@pytest.mark.parametrize("choice", [None, "dead_letter"])
@pytest.mark.parametrize(("where", "matches"), [("json.n == 5", [0, 5]), ("json.n != 5", [4])])
async def test_with_a_dead_letter_topic_they_become_dead_letters(bus, test, choice, where, matches):
    assert await replayed(bus, test, where, dead_letter="dead", on_filter_error=choice) == matches
    assert [each.value for each in test.dead_letters("dead")] == [b'{"n":"5"}', b"text"]
    assert (await bus.replay_info("fix")).dead == 2


@pytest.mark.parametrize("options", [{"on_filter_error": "skip"}, {"semantics": "at_most_once"}])
async def test_a_group_that_has_chosen_to_lose_such_records_skips_them(bus, test, options):
    assert await replayed(bus, test, "json.n != 5", **options) == [2, 4]
    assert (await bus.replay_info("fix")).state == "done"


async def test_below_level_12_they_are_skipped(bus, test):
    set_level(test, 11)
    assert await replayed(bus, test, "json.n != 5") == [2, 4]
    assert (await bus.replay_info("fix")).state == "done"


def test_a_group_without_a_filter_shows_that_its_replays_skip(commands):
    commands("topic create t")
    commands("group create g --topic t")
    skipping = "named replay's condition fails are skipped"
    assert skipping not in " ".join(commands("group describe g").out.split())
    commands("group update g --on-filter-error skip")
    assert skipping in " ".join(commands("group describe g").out.split())
