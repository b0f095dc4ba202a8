"""One key's records across topics, within the stated bounds."""

import asyncio

import pytest

from holdfast import Client
from holdfast.cli.output.progress import ProgressBar
from holdfast.errors import InvalidArgumentError, UnavailableError
from holdfast.operations import timeline
from holdfast.operations.delayed_of_key import delayed_of_key
from holdfast.operations.timeline import key_timeline
from holdfast.web.pages import searching
from tests.support.advice import printed_commands


@pytest.fixture
async def bus(client, test):
    for topic in ("uploads", "progress", "done"):
        await client.create_topic(topic)
    for topic, count in (("uploads", 1), ("progress", 30), ("done", 1)):
        await client.publish_many(topic, ["x"] * (count + 1), ["other"] + ["job-7"] * count)
        await test.advance(1)
    return client


async def test_a_busy_topic_hides_no_other(bus):
    found = await key_timeline(bus, b"job-7", "earliest")
    assert [each.topic for each in found.entries] == ["uploads", *["progress"] * 20, "done"]
    assert found.entries[-2].offset - found.entries[1].offset == 19
    assert found.entries[-2].offset >= 29
    assert found.coverage == (
        "32 records in 3 topics that you may read; shown are the latest 22, at most 20 of each topic"
    )


async def test_the_latest_records_are_kept(bus, monkeypatch):
    monkeypatch.setattr(timeline, "MAX_RECORDS", 2)
    found = await key_timeline(bus, b"job-7", "earliest")
    assert [each.topic for each in found.entries] == ["progress", "done"]


async def test_topics_that_hang_or_fail_are_named(bus, monkeypatch):
    replay = bus.replay_batches

    async def faulty(topic, **options):
        if topic == "done":
            raise UnavailableError("the archive is down")
        async for batch in replay(topic, **options):
            yield batch
        if topic == "progress":
            await asyncio.Event().wait()

    monkeypatch.setattr(bus, "replay_batches", faulty)
    monkeypatch.setattr(timeline, "STALL_SECONDS", 1.0)
    found = await key_timeline(bus, b"job-7", "earliest")
    assert {each.topic for each in found.entries} == {"uploads", "progress"}
    assert "done (the archive is down)" in found.coverage
    assert "progress (no progress for 1 s)" in found.coverage


def test_where_does_not_deny_a_record_after_an_unfinished_search(advice, monkeypatch):
    advice.topics("orders", "refunds")
    advice.publish("orders", 1)
    advice.publish("refunds", 1)
    replay = Client.replay_batches

    async def faulty(bus, topic, **options):
        if topic == "orders":
            raise UnavailableError("the archive is down")
        async for batch in replay(bus, topic, **options):
            yield batch

    with monkeypatch.context() as patch:
        patch.setattr(Client, "replay_batches", faulty)
        assert "refunds[" in advice.run("where --key k1 --since earliest").out
        unknown = advice.run("where --key k0 --since earliest", status=1)
    assert "it is not known" in unknown.err
    assert "no such record" not in unknown.err
    assert "orders[" in advice.follow(printed_commands(unknown, "where"))
    assert "no such record in any topic" in advice.run("where --key absent").err


async def test_a_slow_search_goes_on_while_it_advances_and_shows_how_far_it_is(bus, monkeypatch):
    loop, replay, waited = asyncio.get_running_loop(), bus.replay_batches, [0.0]
    now = loop.time

    async def slow(topic, **options):
        for batch in [each async for each in replay(topic, **options)]:
            for _ in range(len(batch) if topic == "progress" else 0):
                waited[0] += timeline.STALL_SECONDS / 10
                await asyncio.sleep(0)
                yield batch

    monkeypatch.setattr(loop, "time", lambda: now() + waited[0])
    monkeypatch.setattr(bus, "replay_batches", slow)
    events = [each async for each in searching.timeline(bus, "absent", "earliest")]
    assert waited[0] > 3 * timeline.STALL_SECONDS
    assert b"0 records in 3 topics that you may read." in events[-1]
    assert b"Searched 35 of 35 records." in events[-2]


@pytest.mark.parametrize("topic", ["orders", ""])
def test_where_shows_its_progress(advice, monkeypatch, topic):
    advice.topics("orders")
    advice.publish("orders", 7)
    shown = []
    monkeypatch.setattr(ProgressBar, "update", lambda _, *counts: shown.append(counts))
    advice.run(f"where {topic} --key k1 --since earliest")
    assert shown[-1] == (7, 7)


async def test_an_offset_is_no_start_for_all_topics(client):
    with pytest.raises(InvalidArgumentError, match="starts at a time"):
        await key_timeline(client, b"job-7", 5)


async def test_the_delayed_records_of_a_key_are_listed_by_due_time_within_the_bound(bus, monkeypatch):
    for topic, key, delay in (("done", "job-7", 300), ("uploads", "job-7", 200), ("done", "other", 100)):
        await bus.publish_later(topic, "x", key=key, delay=delay)
    found = (await key_timeline(bus, b"job-7", "earliest")).delayed
    assert ([each.topic for each in found.records], found.caveat) == (["uploads", "done"], "")
    assert len((await delayed_of_key(bus, b"job-7", ["done"])).records) == 1

    monkeypatch.setattr("holdfast.operations.delayed_of_key.MAX_RECORDS", 1)
    found = (await key_timeline(bus, b"job-7", "earliest")).delayed
    assert [each.topic for each in found.records] == ["uploads"]
    assert "holdfast delayed list done --key job-7" in found.caveat


@pytest.mark.parametrize("failing", ["replay_batches", "delayed"])
def test_a_delayed_record_does_not_make_an_unfinished_search_a_success(advice, monkeypatch, failing):
    advice.topics("orders", "refunds")
    advice.run("publish refunds later --key ada --delay 1d")
    working = getattr(Client, failing)

    def faulty(bus, topic, *args, **options):
        if topic == "orders":
            raise UnavailableError("no leader")
        return working(bus, topic, *args, **options)

    assert "delayed until" in advice.run("where --key ada").out
    monkeypatch.setattr(Client, failing, faulty)
    for options in ("", " --json"):
        assert "refunds  delayed until" in advice.run(f"where --key ada{options}", status=1).err


async def test_a_failed_search_for_delayed_records_says_where_to_look(bus, monkeypatch):
    delayed = bus.delayed

    async def faulty(topic, *args, **options):
        if topic == "done":
            raise UnavailableError("no leader")
        return await delayed(topic, *args, **options)

    monkeypatch.setattr(bus, "delayed", faulty)
    caveat = (await key_timeline(bus, b"job-7", "earliest")).delayed.caveat
    assert "incomplete in 1 topic" in caveat
    assert "holdfast delayed list done --key job-7" in caveat
