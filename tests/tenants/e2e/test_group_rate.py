"""On a real broker, the owners of all partitions share a group's rate."""

import asyncio
import time
from collections import Counter

import holdfast
from tests.support.brokers import single
from tests.support.waiting import eventually


async def test_no_owner_of_a_partition_starves(tmp_path):
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.create_topic("jobs", partitions=3)
        await bus.create_group("api", holdfast.GroupDefinition(topics="jobs", rate_limit=19))
        seen = []

        async def read(member):
            async for record in member:
                seen.append(record.partition)
                record.ack()

        async with bus.join("api") as a, bus.join("api") as b, bus.join("api") as c:
            readers = [asyncio.create_task(read(each)) for each in (a, b, c)]

            async def is_balanced():
                return len({each.owner for each in (await bus.group("api")).partitions} - {None, ""}) == 3

            await eventually(is_balanced)
            began = time.monotonic()
            await bus.publish_many("jobs", [b"x"] * 300, [str(number) for number in range(300)])
            await eventually(lambda: len(seen) >= 20)
            assert time.monotonic() - began >= 1.0
            assert min(Counter(seen[:20])[partition] for partition in range(3)) >= 3
        await asyncio.gather(*readers)
