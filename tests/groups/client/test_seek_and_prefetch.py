"""A seek drops a member's prefetched records in every ordering."""

import pytest

import holdfast
from holdfast.testing import TestBus


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
async def test_a_seek_to_the_end_drops_a_handlers_prefetched_records(ordering):
    bus, handled = holdfast.connect("testbus:1"), []

    @bus.subscriber("t", group="g", ordering=ordering, prefetch=10)
    async def handle(record: holdfast.Record) -> None:
        handled.append(record.offset)
        await test.clock.sleep(10)

    async with TestBus(bus) as test, bus:
        await bus.create_topic("t", partitions=1, if_not_exists=True)
        await bus.publish_many("t", [b"x"] * 10, keys=[str(key) for key in range(10)])
        await test.advance(1)
        assert handled == [0]
        await bus.seek_group("g", to="latest")
        await test.advance(200)
        assert handled == [0]


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
async def test_a_member_of_join_drops_its_prefetched_records(ordering):
    bus = holdfast.connect("testbus:1")
    async with TestBus(bus) as test, bus:
        await bus.create_topic("t", partitions=1)
        await bus.publish_many("t", [b"old"] * 10, keys=[str(key) for key in range(10)])
        definition = holdfast.GroupDefinition(topics="t", start="earliest", ordering=ordering)
        async with bus.join("g", definition) as member:
            (first,) = await member.take(1)
            await bus.seek_group("g", to="latest")
            first.ack()
            await bus.publish("t", b"new")
            await test.advance(1)
            (second,) = await member.take(1)
            assert second.value == b"new"
