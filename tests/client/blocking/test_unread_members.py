"""A synchronous program that leaves its loop by an exception and subscribes again gets its records."""

import asyncio
from contextlib import suppress

import holdfast
from holdfast.testing import embedded_broker


async def test_the_member_of_the_earlier_loop_leaves():
    def program(address, records):
        with holdfast.connect_sync(address, context="") as bus:
            with suppress(ValueError):
                for record in records(bus):
                    raise ValueError(record)
            with records(bus) as again:
                # The second member may get the partition first, so wait for the departure, too.
                assert next(iter(again)).offset == record.offset
                while len(bus.group(again.subscription.group).members) > 1:
                    pass

    async with embedded_broker() as address, holdfast.connect(address, context="") as admin:
        await admin.create_topic("t", partitions=1)
        await admin.publish("t", "")
        await asyncio.gather(
            asyncio.to_thread(program, address, lambda bus: bus.subscribe("t", group="plain")),
            asyncio.to_thread(program, address, lambda bus: bus.join("defined", topics="t")),
        )
