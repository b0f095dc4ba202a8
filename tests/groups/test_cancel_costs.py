"""Cancelling a record lifts no limit of its group, and costs the other records nothing."""

import asyncio

import pytest

from holdfast import GroupDefinition, Retry
from tests.groups.recall_kit import play

AN_HOUR = Retry(initial=3600, maximum=3600)


async def create(scene, records, **settings):
    await scene.bus.create_topic("t", partitions=1)
    await scene.bus.create_group("g", GroupDefinition(topics="t", **settings))
    await scene.bus.publish_many("t", [b"%d" % n for n in range(records)], [str(n) for n in range(records)])


def fail_all(scene, max_in_flight):
    async def work():
        async for record in scene.bus.join("g", max_in_flight=max_in_flight):
            scene.begun.append(record.offset)
            record.nack()

    scene.tasks.append(asyncio.create_task(work()))


@pytest.mark.parametrize("ordering", ["key", "none"])
def test_a_cancel_does_not_lift_max_retrying(ordering):
    async def story(scene):
        await create(scene, 100, ordering=ordering, retry=AN_HOUR, max_retrying=10)
        fail_all(scene, max_in_flight=1)
        await asyncio.sleep(2)
        assert scene.begun == list(range(10))
        await scene.bus.discard_record("g", ("t", 0, 99))
        await asyncio.sleep(2)
        assert scene.begun == list(range(10))

    play(story)
