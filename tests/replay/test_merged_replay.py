"""Several topics are replayed in the order of the log, through the client and over the wire."""

from __future__ import annotations

import random
from contextlib import aclosing
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

from holdfast import Bookmark, PayloadError
from holdfast.errors import InvalidArgumentError, OffsetOutOfRangeError, UnavailableError, UnknownTopicError
from holdfast.rpc.services.consume.replay import ReplayService
from holdfast.v1 import bus_pb2

TOPICS = ("shop.paid", "shop.placed", "shop.sent")


@pytest.fixture
async def bus(client, test):
    for topic in (*TOPICS, "other"):
        await client.create_topic(topic, partitions=2, retention_ms=60_000)
    return client


async def publish(bus, numbers):
    """Publish runs of one to three numbers into random partitions; each number is its own event time."""
    rng, numbers = random.Random(7), list(numbers)
    while numbers:
        run = [numbers.pop(0) for _ in range(min(rng.randint(1, 3), len(numbers)))]
        keys = [rng.choice("abcdef")] * len(run)
        await bus.publish_many(rng.choice(TOPICS), [b"%d" % n for n in run], keys, timestamps=run)


async def numbers(bus, topics="shop.*", **options):
    return [record.payload async for record in bus.replay(topics, payload=int, **options)]


class Context:
    def time_remaining(self):
        return None

    def peer(self):
        return "reader"


async def messages(test, **fields):
    request = bus_pb2.ReplayMergedRequest(**{"topics": ["shop.*"], "max_message_bytes": 100, **fields})
    async with aclosing(test._node.services[ReplayService].replay_merged(request, Context())) as answers:
        async for raw in answers:
            yield bus_pb2.ReplayResponse.FromString(raw)


async def test_records_come_in_the_order_in_which_they_were_published(bus):
    await publish(bus, range(20))
    await bus.publish("other", b"-1")
    cut = await bus.cut()
    await publish(bus, range(20, 40))
    assert await numbers(bus) == await numbers(bus, [*reversed(TOPICS), "shop.p*"]) == list(range(40))
    assert await numbers(bus, end=cut) == list(range(20))
    assert await numbers(bus, start=cut, where="json < 30") == list(range(20, 30))
    start, end = (datetime(1970, 1, 1, microsecond=n, tzinfo=UTC) for n in (5, 33))
    assert await numbers(bus, start=start, end=end) == list(range(5, 33))
    assert await numbers(bus, start="latest") == await numbers(bus, end="earliest") == []


async def test_batches_that_have_lost_records_do_not_make_a_message_too_large(test, bus):
    """Such a batch is stored compressed, and its remaining records are sent uncompressed."""
    await bus.create_topic("shop.notes", partitions=1)
    for _ in range(20):
        await bus.publish_many("shop.notes", [bytes(10_000)] * 3, ["bob", "ada", "bob"])
    await bus.erase(["shop.notes"], ["ada"])
    sent = [each async for each in messages(test, format=bus_pb2.FORMAT_BATCHES, max_message_bytes=50_000)]
    assert sum(len(each.batches) for each in sent) == 40
    assert max(each.ByteSize() for each in sent) <= 50_000


@pytest.mark.parametrize("topics", ["other", ["other", "shop.paid"]])
async def test_a_replay_reports_its_progress_also_where_nothing_matches(bus, topics):
    await bus.publish_many("other", [b"1"] * 5)
    cut = await bus.cut()
    await bus.publish_many("other", [b"2"] * 7)
    reports = []
    found = await numbers(
        bus, topics, start=cut, where="json == 3", on_progress=lambda *at: reports.append(at)
    )
    assert (found, reports[0], reports[-1]) == ([], (0, 7), (7, 7))


async def test_append_times_bound_a_replay(test, bus):
    for first in (0, 5, 10):
        await publish(bus, range(first, first + 5))
        await test.advance(10)
    assert await numbers(bus, start="-25s", end="-15s", time_basis="append") == list(range(5, 10))


@pytest.mark.parametrize("wire_format", [bus_pb2.FORMAT_RECORDS, bus_pb2.FORMAT_BATCHES])
async def test_a_replay_resumes_behind_any_message_and_keeps_its_end(test, bus, wire_format):
    await publish(bus, range(30))
    expected = [(each.topic, each.partition, each.offset) async for each in bus.replay("shop.*")]
    progress, seen, calls, ended = {}, [], 0, False
    while not ended:
        calls += 1
        async with aclosing(messages(test, format=wire_format, resume=progress.values())) as answers:
            for message in (await anext(answers), await anext(answers)):
                seen += [(each.topic, each.partition, each.offset) for each in message.records]
                for each in message.batches:
                    seen += [
                        (each.topic, each.partition, n)
                        for n in range(each.first_offset, each.last_offset + 1)
                    ]
                progress |= {(each.topic, each.partition): each for each in message.progress}
                ended = message.caught_up
        await bus.publish(TOPICS[0], b"late")
    assert seen == expected
    assert calls > 3


async def test_resume_reaches_no_topic_that_the_request_does_not_name(test, bus):
    await bus.publish("other", b"secret", key="a")
    (first, *_) = [message async for message in messages(test, topics=["other"])]
    with pytest.raises(InvalidArgumentError, match="not the progress of this replay"):
        await anext(messages(test, resume=first.progress))
    for each in first.progress:
        each.topic = TOPICS[0]
    with pytest.raises(UnknownTopicError):
        await anext(messages(test, resume=first.progress))


async def test_a_replay_fails_when_retention_or_a_deletion_overtakes_it(test, bus):
    await publish(bus, range(30))
    async with aclosing(messages(test)) as trimmed, aclosing(messages(test, topics=TOPICS[:1])) as deleted:
        await anext(trimmed), await anext(deleted)
        await test.advance(120)
        with pytest.raises(OffsetOutOfRangeError):
            await anext(trimmed)
        await bus.delete_topic(TOPICS[0])
        with pytest.raises(UnknownTopicError, match="was deleted"):
            await anext(deleted)


async def test_a_replay_of_one_topic_fails_too_when_retention_overtakes_it(test, bus):
    await bus.create_topic("brief", partitions=1, retention="1m")
    for number in range(3):
        await bus.publish("brief", bytes([number]) * 100)
    request = bus_pb2.ReplayRequest(topic="brief", max_message_bytes=100)
    async with aclosing(test._node.services[ReplayService].replay(request, Context())) as answers:
        await anext(answers)
        await test.advance(120)
        with pytest.raises(OffsetOutOfRangeError):
            await anext(answers)
    assert [record async for record in bus.replay("brief")] == []


@pytest.mark.parametrize(
    ("topics", "options", "error", "text"),
    [
        (["shop.paid", "missing"], {}, UnknownTopicError, "no topic 'missing'"),
        ("missing.*", {}, UnknownTopicError, "no topic matches"),
        ([], {}, InvalidArgumentError, "name 1 to"),
        ([1], {}, InvalidArgumentError, "a list of them"),
        ("shop.*", {"start": 3}, InvalidArgumentError, "belongs to one topic"),
        ("shop.*", {"follow": True, "end": "latest"}, InvalidArgumentError, "leave out end or follow"),
        ("shop.*", {"resume": 'bookmark:["ab",{"shop'}, InvalidArgumentError, "is no bookmark"),
        ("shop.*", {"resume": Bookmark("ab")}, InvalidArgumentError, "from another cluster"),
        ("other", {"resume": ""}, InvalidArgumentError, "a bookmark needs a list"),
        ("shop.*", {"partitions": [0]}, InvalidArgumentError, "partitions needs"),
        ("shop.*", {"start": "-1m", "end": "-2m"}, InvalidArgumentError, "before the start, by 60 s"),
    ],
)
async def test_bad_input_gets_a_clear_answer(bus, topics, options, error, text):
    with pytest.raises(error, match=text):
        await numbers(bus, topics, **options)


@dataclass
class Order:
    cents: int


async def test_a_value_that_does_not_decode_fails_alone(bus):
    await bus.publish_many("other", [b"nonsense", Order(5)], ["k", "k"])
    bad, good = [record async for record in bus.replay("other", payload=Order)]
    assert (good.payload, good.value, good.offset) == (Order(5), b'{"cents":5}', 1)
    with pytest.raises(PayloadError, match=r"other\[\d\]@0"):
        _ = bad.payload


async def take(records, count):
    return [int((await anext(records)).value) for _ in range(count)]


async def test_a_replay_resumes_after_each_of_its_records(bus):
    await publish(bus, range(20))
    records = [each async for each in bus.replay("shop.*", resume="", where="json != 4", payload=int)]
    await bus.create_topic("shop.new")
    await bus.publish("shop.new", b"20")
    await publish(bus, range(21, 25))
    assert len(records) == 19
    for record in records:
        assert await numbers(bus, resume=str(record.bookmark)) == list(range(record.payload + 1, 25))


async def test_a_bookmark_keeps_the_start_of_its_window(test, bus):
    await bus.publish(TOPICS[0], b"0")
    (first,) = [batch async for batch in bus.replay_batches("shop.*", start="-5s", resume="")]
    await bus.publish(TOPICS[1], b"1")
    await publish(bus, [2])
    await test.advance(30)
    assert await numbers(bus, start="-5s", resume=first.bookmark) == [1]


@pytest.mark.parametrize("breaks", [False, True])
async def test_a_replay_follows_in_order_into_new_topics(bus, monkeypatch, breaks):
    stock, calls = ReplayService._next_merged, []

    def next_merged(*args):
        calls.append(message := stock(*args))
        if breaks and len(calls) in (2, 4):
            raise UnavailableError("the broker is stopping")
        return message

    monkeypatch.setattr(ReplayService, "_next_merged", next_merged)
    await publish(bus, range(10))
    async with aclosing(bus.replay("shop.*", follow=True)) as records:
        assert await take(records, 10) == list(range(10))
        for first in (10, 20, 30):
            await bus.create_topic(f"shop.new{first}")
            await bus.publish(f"shop.new{first}", b"%d" % first)
            await publish(bus, range(first + 1, first + 10))
            assert await take(records, 10) == list(range(first, first + 10))


async def test_a_bookmark_fails_only_if_retention_has_removed_unread_records(test, bus):
    await publish(bus, range(10))
    *_, before_last, last = [each.bookmark async for each in bus.replay("shop.*", resume="")]
    await test.advance(120)
    await publish(bus, [10])
    assert await numbers(bus, resume=last) == [10]
    with pytest.raises(OffsetOutOfRangeError):
        await numbers(bus, resume=before_last)


async def test_a_recreated_topic_is_not_taken_for_the_old_one(bus):
    await bus.publish(TOPICS[0], b"0", key="a")
    async with aclosing(bus.replay("shop.*", follow=True)) as records:
        bookmark = (await anext(records)).bookmark
        await bus.delete_topic(TOPICS[0])
        await bus.create_topic(TOPICS[0], partitions=2)
        await bus.publish_many(TOPICS[0], [b"1", b"2"], ["a", "a"])
        with pytest.raises(UnknownTopicError, match="was deleted"):
            await anext(records)
    with pytest.raises(UnknownTopicError, match="was deleted"):
        await numbers(bus, resume=bookmark)
    assert await numbers(bus, resume=bookmark.without(TOPICS[0])) == [1, 2]
