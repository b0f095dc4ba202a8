"""A replay gives the records that compaction left in few batches, and gives exactly those records."""

import pytest

import holdfast
from holdfast.testing import TestBus

COUNT = 150
#: Most gaps are short. One is too long to be filled with blank records.
KEPT = [offset for offset in range(COUNT) if offset % 3 == 2 and not 40 < offset < 120]


def facts(records):
    return [
        (r.topic, r.offset, r.key, r.value, r.timestamp_us, r.append_time_us, list(r.headers))
        for r in records
    ]


async def fill(bus, client, size):
    """Publish batches of this size to two topics in turn."""
    for topic in "ab":
        await client.create_topic(topic, partitions=1, compact_after_ms=1_000)
    for first in range(0, COUNT, size):
        for topic in "ab":
            async with client.transaction() as transaction:
                for offset in range(first, first + size):
                    if offset == KEPT[1]:
                        transaction.publish(topic, b"")  # This record looks like a blank, but is none.
                    else:
                        key = str(offset if offset in KEPT else KEPT[-1])
                        transaction.publish(topic, b"%d" % offset, key=key, headers={"key": key})
        await bus.advance(0.001)


@pytest.mark.parametrize("size", [1, 75])
async def test_scattered_records_come_in_few_batches(size):
    client = holdfast.connect("broker.invalid:7450")
    async with TestBus(client) as bus, client:
        await fill(bus, client, size)
        both = facts([record async for record in client.replay(["a", "b"]) if record.offset in KEPT])
        one = [record for record in both if record[0] == "a"]
        await bus.advance(2)
        for topic in "ab":
            assert await client.compact_topic(topic) == COUNT - len(KEPT)

        for topics in "a", ["a"]:
            batches = [batch async for batch in client.replay_batches(topics, join=True)]
            assert facts(record for batch in batches for record in batch) == one
            assert len(batches) == 2
        for start, end in (3, 5), (4, 13), (8, 9), (50, 130):
            found = facts([record async for record in client.replay("a", start=start, end=end)])
            assert found == [record for record in one if start <= record[1] < end]

        merged = [record async for record in client.replay(["a", "b"], resume="")]
        assert facts(merged) == both
        assert facts([r async for r in client.replay(["a", "b"], resume=merged[6].bookmark)]) == both[7:]
        last = merged[-1]
        earlier = facts([record async for record in client.replay(["a", "b"], end=last.timestamp)])
        assert earlier == [record for record in both if record[4] < last.timestamp_us]

        # Without `join`, a program may still count offsets from a batch's first one.
        assert [list(batch.offsets) async for batch in client.replay_batches("a")] == [[n] for n in KEPT]
