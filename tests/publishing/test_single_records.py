"""Every reader gets records that were published one at a time exactly as they are stored."""

from __future__ import annotations

import random

import pytest

from holdfast import GroupDefinition
from holdfast.headers import DEAD_APPEND_US


def facts(records):
    return [tuple(record[:8]) for record in records]


@pytest.fixture
async def stored(client, test):
    """Publish mostly single records into two partitions, and return all in the order of the log."""
    await client.create_topic("t", partitions=2)
    rng, number = random.Random(3), 0
    for step in range(40):
        key = rng.choice("abcdef")
        async with client.transaction() as transaction:
            for _ in range(20 if step == 25 else rng.choice([1, 1, 1, 3])):
                number += 1
                headers = {"n": str(number)} if number % 3 else None
                transaction.publish("t", b"%0600d" % number, key, headers=headers, timestamp=number)
        await test.advance(0.001)
    records = sorted(test.records("t"), key=lambda record: record.timestamp_us)
    assert len({record.append_time_us for record in records}) == 40
    return records


async def test_replays_return_single_records_unchanged(client, stored):
    assert sorted(facts([record async for record in client.replay("t")])) == sorted(facts(stored))
    merged = [record async for record in client.replay(["t"], resume="")]
    assert facts(merged) == facts(stored)
    for at in range(0, len(merged), 7):
        rest = [record async for record in client.replay(["t"], resume=merged[at].bookmark)]
        assert facts(rest) == facts(stored[at + 1 :])


@pytest.mark.parametrize("where", [None, "'n' in headers"])
async def test_a_batch_has_one_append_time_unless_the_caller_asks_to_join(client, stored, where):
    expected = sorted(it.append_time_us for it in stored if it.headers or not where)
    apart = [batch async for batch in client.replay_batches("t", where=where)]
    assert sorted(batch.append_time_us for batch in apart for _ in batch.offsets) == expected
    joined = [batch async for batch in client.replay_batches("t", where=where, join=True)]
    assert sorted(time for batch in joined for time in batch.append_times_us) == expected
    assert len(joined) == 4


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
@pytest.mark.parametrize(("where", "in_flight"), [(None, 1_000), (None, 7), ("'n' in headers", 1_000)])
async def test_groups_deliver_single_records_unchanged(client, test, stored, ordering, where, in_flight):
    expected, taken = [it for it in stored if it.headers or not where], []
    definition = GroupDefinition(topics=["t"], ordering=ordering, where=where)
    async with client.join("g", definition, max_in_flight=in_flight) as member:
        while len(taken) < len(expected):
            for record in await member.take(100):
                taken.append(record)
                record.ack()
            await test.advance(0.02)
    assert sorted(facts(taken)) == sorted(facts(expected))


async def test_routes_keep_the_order_of_the_log_and_their_dead_letters_the_append_times(client, test, stored):
    for topic in ("copies", "dead"):
        await client.create_topic(topic, partitions=1)
    await client.set_route(
        "r", "t", to="copies", where="headers['n'] != ''", start="earliest", dead_letter="dead"
    )
    await test.settle()
    assert [it.value for it in test.records("copies")] == [it.value for it in stored if it.headers]
    times = [int(dict(it.headers)[DEAD_APPEND_US]) for it in test.records("dead")]
    assert times == [it.append_time_us for it in stored if not it.headers]
