"""A cluster of the last release is upgraded and rolled back while one group has 100,000 failed records."""

import asyncio
from collections import Counter

import pytest

import holdfast
from holdfast import GroupDefinition, Retry
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from tests.support.upgrading import restart
from tests.support.waiting import eventually

#: The last release stores so many failures before the upgrade, and this one stores more before the rollback.
FAILURES, LATER = 100_000, 1_000
DAY = 86_400
DEFINITION = GroupDefinition(topics="t", ordering="none", retry=Retry(initial=DAY, maximum=DAY))


async def fail(bus, numbers):
    """Publish records, park the odd ones, and let the even ones wait for a retry."""
    await bus.publish_many("t", numbers, [str(number) for number in numbers])
    async with bus.join("g", max_in_flight=2_000) as member:
        left = len(numbers)
        while left:
            for record in await member.take(left):
                left -= 1
                if int(record.value) % 2:
                    member.park(record, None, "down")
                else:
                    member.nack(record, error="down")
        await member.settled()


async def handle_all(bus, count):
    """Ack so many records, and return the number and the attempt of each."""
    handled = []
    async with bus.join("g", max_in_flight=2_000) as member:
        while len(handled) < count:
            for record in await member.take(count - len(handled)):
                handled.append((int(record.value), record.attempt))
                record.ack()
        await member.settled()
    return handled


async def restart_all(cluster, bus, release):
    """Restart each broker beside a worker, and return the numbers that the worker has got meanwhile."""
    seen = []
    async with bus.join("g") as member:

        async def work():
            async for record in member:
                seen.append(int(record.value))
                record.ack()

        working = asyncio.create_task(work())
        for number, node_id in zip((-1, -2, -3), cluster.brokers, strict=True):
            await asyncio.to_thread(restart, cluster, node_id, release)
            # Each broker leads once, so each release loads rows that the other one has stored.
            await bus.transfer_leadership(node_id, timeout=60)
            await bus.publish("t", number)
            await eventually(lambda number=number: number in seen, timeout=60)
        await member.settled()
        working.cancel()
    return seen


@pytest.mark.not_with_secure("starts released brokers")
@pytest.mark.release
@pytest.mark.timeout(600)
async def test_all_failed_records_survive_an_upgrade_and_a_rollback(tmp_path):
    tree, cluster = released.source(released.LAST_RELEASE), LocalCluster(tmp_path)
    for broker in cluster.brokers.values():
        broker.release = tree
    with cluster:
        async with holdfast.connect(cluster.endpoints, timeout=60) as bus:
            await bus.create_topic("t", partitions=128)
            await bus.create_group("g", DEFINITION)
            for numbers, release in ((range(FAILURES), None), (range(FAILURES, FAILURES + LATER), tree)):
                await fail(bus, numbers)
                failed = await bus.retries("g")
                assert len(failed) == numbers.stop
                assert set(await restart_all(cluster, bus, release)) == {-1, -2, -3}
                assert await bus.retries("g") == failed
            index = max(cluster.status(node_id).commit_index for node_id in cluster.brokers)
            assert len({cluster.digest(node_id, index) for node_id in cluster.brokers}) == 1
            await bus.resolve_records("g", failed, "retry")
            # A park costs no attempt.
            expected = Counter((number, 1 if number % 2 else 2) for number in range(FAILURES + LATER))
            assert Counter(await handle_all(bus, FAILURES + LATER)) == expected
