"""A test bus treats its members as a broker does while it loads a group's retries in steps."""

from dataclasses import replace

import holdfast
from holdfast import ParkRecord
from holdfast.testing import TestBus


async def test_prefetched_records_wait_for_the_end_of_a_load():
    client, begun = holdfast.connect("broker.invalid:7450"), []

    @client.subscriber("t", group="g", ordering="key", prefetch=10)
    async def handle(value: str) -> None:
        if value == "parked":
            raise ParkRecord
        begun.append(value)
        await bus.clock.sleep(1)

    async with TestBus(client) as bus:
        await client.publish_many("t", ["parked"] * 6, range(6))
        await bus.settle()
        await client.publish_many("t", ["a", "b", "c"], ["a", "b", "c"])
        await bus.advance(0.5)
        bus._broker.settings = replace(bus._broker.settings, retries_per_step=1, step_pause=2)
        bus.restart_broker()
        await bus.advance(5)
        assert len(begun) == 1
        await bus.advance(15)
        assert sorted(begun) == ["a", "b", "c"]
