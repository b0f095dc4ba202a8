"""Cancelling a record lifts no limit of its group, and costs the other records nothing."""

import asyncio
from types import SimpleNamespace

import pytest

from holdfast import GroupDefinition, Retry
from holdfast.storage import retries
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


@pytest.mark.parametrize("records", [300, 3_000])
def test_a_cancel_or_a_retry_reads_only_the_rows_of_its_records(records, monkeypatch):
    reads, decode = [], retries._decode
    monkeypatch.setattr(retries, "_decode", lambda value: reads.append(1) or decode(value))

    async def story(scene):
        await create(scene, records, ordering="key", retry=AN_HOUR)
        fail_all(scene, max_in_flight=1_000)
        await asyncio.sleep(3)
        await scene.bus.pause_group("g", wait=True)
        reads.clear()
        await scene.bus.discard_record("g", ("t", 0, 7))
        await asyncio.sleep(0.1)
        assert len(reads) <= 3

        waiting = [SimpleNamespace(topic="t", partition=0, offset=n) for n in range(records) if n != 7]
        reads.clear()
        assert len(await scene.bus.resolve_records("g", waiting, "retry")) == records - 1
        await asyncio.sleep(0.1)
        assert records <= len(reads) <= 5 * records

    play(story)


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
def test_the_leader_follows_a_retry_and_a_discard_at_once(ordering):
    async def story(scene):
        await create(scene, 0, ordering=ordering, retry=AN_HOUR)
        fail_all(scene, max_in_flight=1)
        await scene.bus.publish("t", b"0", "same")
        await asyncio.sleep(1)
        await scene.bus.retry_record("g", ("t", 0, 0))
        await asyncio.sleep(1)
        assert scene.begun == [0, 0]
        await scene.bus.publish("t", b"1", "same")
        await scene.bus.discard_record("g", ("t", 0, 0))
        await asyncio.sleep(1)
        assert scene.begun == [0, 0, 1]

    play(story)
