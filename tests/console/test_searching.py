"""Searches, the live tail and "Try a condition" give exact totals, and "the latest" records have no gap."""

from __future__ import annotations

import json
import random
import re
from contextlib import aclosing
from datetime import UTC, datetime, timedelta

import pytest

from holdfast.errors import UnavailableError
from holdfast.records import partition_for
from holdfast.web.pages import reading, routing, searching
from holdfast.web.pages.forms import Fields
from holdfast.web.pages.search_query import Query
from tests.console.kit import console
from tests.support.console import events, words


@pytest.fixture
async def site(monkeypatch):
    monkeypatch.setattr(searching, "MAX_MATCHES", 4)
    monkeypatch.setattr(searching, "TAIL_SECONDS", 0)
    monkeypatch.setattr(searching, "TAIL_SEARCH_SECONDS", 600)
    async with console() as world:
        yield world


async def get(site, path, status=200, **query):
    response = await site.http.get(path, params=query)
    assert response.status_code == status, words(response.text)
    return response.text


def key_of(partition, count, prefix=b""):
    """Return a key that goes to a partition."""
    return next(key for n in range(100) if partition_for(key := b"%s%d" % (prefix, n), count) == partition)


def offsets(stream):
    return [offset for _, offset in places(str(stream))]


def places(text):
    return [(int(part), int(offset)) for part, offset in re.findall(r'href="/topics/\w+/(\d+)/(\d+)"', text)]


def said(stream):
    return json.loads(stream[-1]["data"])["text"]


async def search(site, topic="orders", **query):
    return events(await get(site, f"/topics/{topic}/search", **query))


async def one_step(site, **fields):
    """Return the events of a live tail up to its first status, as if it were stopped there."""
    stream = []
    async with aclosing(
        searching.tail(site.bus, await site.bus.topic("orders"), Query.of(Fields(fields)))
    ) as tail:
        while not stream or stream[-1]["event"] not in ("progress", "end"):
            stream += events((await anext(tail)).decode())
    return stream


async def test_a_continued_search_has_no_gap_and_counts_from_its_beginning(site):
    await site.bus.publish_many("orders", [b"no JSON", *({"n": n % 2} for n in range(12))])
    first = await search(site, where="json.n == 0")
    assert json.loads(first[-1]["data"])["share"] == pytest.approx(8 / 13)
    second = await search(site, where="json.n == 0", resume=first[-1]["id"])
    assert (offsets(first), offsets(second)) == ([1, 3, 5, 7], [9, 11])
    assert (
        said(second) == "The search is complete. 6 of 13 records matched. The condition failed on 1 record."
    )


async def test_a_search_whose_last_record_reaches_the_limit_is_complete(site):
    await site.bus.publish_many("orders", [b"x"] * 4)
    assert said(await search(site)) == "The search is complete. 4 of 4 records matched."


async def test_a_continued_search_says_what_retention_has_removed_meanwhile(site):
    await site.bus.publish_many("orders", [b"x"] * 6)
    first = await search(site)
    await site.bus.change_topic("orders", retention_ms=60_000)
    await site.test.advance(3_600)
    assert "removed up to 2 records" in said(await search(site, resume=first[-1]["id"]))


async def test_records_that_were_removed_before_a_search_are_counted_once(site):
    await site.bus.change_topic("orders", retention_ms=60_000)
    await site.bus.publish_many("orders", [b"x"] * 3)
    await site.test.advance(3_600)
    await site.bus.publish_many("orders", [b"x"] * 6)
    first = await search(site, **{"from": "2020-01-01"})
    second = await search(site, resume=first[-1]["id"], **{"from": "2020-01-01"})
    assert ["removed up to 3 records" in said(each) for each in (first, second)] == [True, True]


@pytest.mark.parametrize(
    ("address", "name"), [("/topics/orders/search", "from"), ("/timeline/search", "since")]
)
async def test_a_relative_time_is_pinned_before_the_first_result(site, address, name):
    first, shown, *_ = events(await get(site, address, key="k", **{name: "-25m"}))
    pinned = json.loads(first["data"])[name]
    assert abs(datetime.now(UTC) - datetime.fromisoformat(pinned) - timedelta(minutes=25)) < timedelta(
        minutes=5
    )
    assert f"--{name} {pinned}" in shown["data"]


@pytest.mark.parametrize("window", [{}, {"from": "2019-01-01", "to": "2021-01-01"}])
async def test_a_saved_search_brings_back_its_pages_and_goes_on_from_there(site, window):
    await site.bus.create_topic("wide", partitions=3)
    for n in range(5):
        for partition in range(3):
            await site.bus.publish("wide", {"n": n}, key_of(partition, 3))
    first = await search(site, "wide", **window)
    second = await search(site, "wide", resume=first[-1]["id"], **window)
    await site.bus.publish("wide", "later", key_of(0, 3))
    saved = await search(site, "wide", reached=second[-1]["id"], **window)
    assert sorted(places(str(saved))) == sorted(places(str(first + second)))
    assert said(saved).endswith("can continue. 8 of 8 records matched.")
    third = await search(site, "wide", resume=saved[-1]["id"], **window)
    last = await search(site, "wide", resume=third[-1]["id"], **window)
    assert len(set(places(str(saved + third + last)))) == 16
    assert said(last) == "The search is complete. 16 of 16 records matched."


async def test_a_saved_search_has_a_limit_too(site):
    await site.bus.publish_many("orders", [b"x"] * 300)
    assert said(await search(site, reached="0:250")).endswith("at its limit. 200 of 200 records matched.")


@pytest.mark.parametrize("cursor", ["0", "0:1~2", "0:1~1~1~1~1~x", "~"])
async def test_a_cursor_that_was_cut_off_is_refused(site, cursor):
    assert "start the search again" in await get(site, "/topics/orders/search", 400, reached=cursor)


async def test_the_tail_keeps_its_count_of_unseen_records_when_it_reconnects(site):
    await site.bus.publish("orders", b"before")
    stream = await one_step(site)
    for first, unseen in ((1, 30), (81, 60)):
        await site.bus.publish_many("orders", [b"x"] * 80)
        stream = await one_step(site, resume=stream[-1]["id"])
        assert offsets(stream) == list(range(first + 79, first + 29, -1))
        assert f"so {unseen} records went by unseen" in said(stream)
    await site.bus.publish("orders", b"after")
    saved = await one_step(site, reached=stream[-1]["id"])
    assert (offsets(saved)[0], said(saved)) == (
        160,
        "Stopped. The topic is busy, so 60 records went by unseen.",
    )


async def test_a_tail_with_a_filter_searches_every_record_and_counts_only_matches_as_unseen(site):
    began = await one_step(site, key="wanted")
    await site.bus.publish_many("orders", [b"x"] * 6_001, [b"wanted", *[b"other"] * 6_000])
    stream = await one_step(site, key="wanted", resume=began[-1]["id"])
    assert (offsets(stream), said(stream)) == ([0], "Following new records. 1 of 6,001 records matched.")
    await site.bus.publish_many("orders", [b"x"] * 120, [b"wanted", b"other"] * 60)
    saved = await one_step(site, key="wanted", reached=stream[-1]["id"], **json.loads(began[0]["data"]))
    assert (offsets(saved), said(saved)) == ([0], "Stopped. 1 of 6,001 records matched.")
    assert said(await one_step(site, key="wanted", resume=saved[-1]["id"])).endswith(
        "61 of 6,121 records matched. The topic is busy, so 10 matching records went by unseen."
    )


async def test_a_tail_that_cannot_keep_up_says_so_and_skips_nothing(site, monkeypatch):
    monkeypatch.setattr(searching, "TAIL_SEARCH_SECONDS", 0)
    for key in ("other", "wanted"):
        await site.bus.publish("orders", b"x", key)
        await site.test.advance(1)
    stream = await one_step(site, key="wanted", resume="0:0")
    assert said(stream).endswith("0 of 1 record matched. The search is 1 record behind.")
    assert offsets(await one_step(site, key="wanted", resume=stream[-1]["id"])) == [1]


async def test_a_tail_loses_no_match_when_the_cluster_fails_in_a_step(site, monkeypatch):
    await site.bus.publish("orders", b"x", "wanted")
    await site.bus.publish("orders", b"x", "other")
    replay = site.bus.replay_batches

    async def failing(*arguments, **options):
        async with aclosing(replay(*arguments, **options | {"end": 1})) as batches:
            async for batch in batches:
                yield batch
        raise UnavailableError("no broker answers")

    with monkeypatch.context() as patch:
        patch.setattr(site.bus, "replay_batches", failing)
        stream = await one_step(site, key="wanted", resume="0:0")
    assert "retrying" in said(stream)
    assert offsets(await one_step(site, key="wanted", resume=stream[-1]["id"])) == [0]


async def test_the_latest_records_have_no_gap_after_a_large_one(site):
    await site.bus.create_topic("wide", partitions=3)
    written = []
    for partition, value in [*[(0, b"x")] * 20, (0, b"x" * 900_000), (2, b"x"), *[(1, b"x")] * 11]:
        await site.bus.publish("wide", value, key_of(partition, 3))
        written.append((partition, sum(each == partition for each, _ in written)))
        await site.test.advance(0.01)
    assert places(await get(site, "/topics/wide")) == written[::-1]


@pytest.mark.parametrize("seed", range(4))
async def test_the_newest_records_are_those_of_a_whole_replay(site, monkeypatch, seed):
    monkeypatch.setattr(reading, "_STEP_BYTES", 2_000)
    chance = random.Random(seed)
    await site.bus.create_topic("wide", partitions=4)
    for _ in range(25):
        values = [bytes(chance.choice((1, 1, 1, 300))) for _ in range(chance.randint(1, 9))]
        keys = [key_of(chance.choice((0, 0, 0, 1, 2)), 4, chance.choice((b"kept", b"erased")))] * len(values)
        await site.bus.publish_many("wide", values, keys)
        await site.test.advance(chance.choice((0, 1)))
    for partition in range(3):
        await site.bus.erase("wide", key_of(partition, 4, b"erased"))
    whole = sorted([each async for each in site.bus.replay("wide")], key=reading.recency, reverse=True)
    spans = reading.spans_of(await site.bus.topic("wide"))
    for count in (1, 7, 500):
        expected = [
            each
            for at, each in enumerate(whole[:count], 1)
            if sum(len(it.value) for it in whole[:at]) <= 2_000
        ]
        found = await reading.read_newest(site.bus, "wide", spans, count)
        assert list(map(reading.recency, found)) == list(map(reading.recency, expected))


async def test_a_trial_lists_the_matches_that_it_counts(site, monkeypatch):
    monkeypatch.setattr(routing, "_TRIED", 6_000)
    await site.bus.publish_many("orders", [b"x"] * 6_002, [*[b"old"] * 5, *[b"new"] * 5_997])
    page = await get(site, "/routing/try", topic="orders", where="key == 'old'")
    assert ("Match 3 " in words(page), places(page)) == (True, [(0, 4), (0, 3), (0, 2)])


async def test_pages_say_so_if_records_are_too_large_to_list(site, monkeypatch):
    monkeypatch.setattr(reading, "_MAX_BYTES", 1_000)
    await site.bus.publish("orders", bytes(2_000))
    assert "too large to list" in await get(site, "/topics/orders")
    assert "too large to list" in await get(site, "/routing/try", topic="orders", where="true")
