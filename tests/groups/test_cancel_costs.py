"""Cancelling a record lifts no limit of its group, and costs the other records nothing."""

import asyncio
from types import SimpleNamespace

import pytest

from holdfast import GroupDefinition, Record, Retry
from holdfast.storage import retries
from tests.groups.recall_kit import OPTIONS, play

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


def now():
    return asyncio.get_running_loop().time()


async def start_handler(scene, handle, ordering, **options):
    async def work():
        async with scene.process.client(OPTIONS) as bus:
            bus.subscriber("t", group="g", ordering=ordering, **options)(handle)
            await bus.run(signals=False)

    scene.tasks.append(asyncio.create_task(work()))
    await asyncio.sleep(0.5)


async def pause(bus, seconds):
    await bus.pause_group("g")
    await asyncio.sleep(seconds)
    await bus.resume_group("g")


def test_an_erase_makes_no_other_tenant_wait():
    async def story(scene):
        await create(scene, 30, ordering="key", fair_by="key", tenant_rate="1/h")
        await scene.bus.publish("t", b"30", "5")
        await start_handler(scene, scene.handle, "key", concurrency=2, prefetch=10)
        await scene.bus.erase("t", "29")
        await asyncio.sleep(1)
        scene.gate.set()
        await asyncio.sleep(5)
        assert sorted(scene.begun) == list(range(29))

    play(story)


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
def test_recalls_neither_lower_nor_raise_the_rate_of_a_batch_handler(ordering):
    handled = []

    async def handle(records: list[Record]):
        handled.extend(records)

    async def story(scene):
        await create(scene, 100, ordering=ordering, rate_limit=2)
        await start_handler(scene, handle, ordering, batch=10, max_wait=60)
        until = now() + 20.5
        while now() < until - 1:
            await pause(scene.bus, 0)
            await asyncio.sleep(1)
        await asyncio.sleep(until - now())
        assert len(handled) == 40

    play(story)


@pytest.mark.parametrize("action", ["long pause", "lower rate"])
def test_a_refund_does_not_outlast_a_long_pause_or_a_lower_rate(action):
    sizes = []

    async def handle(records: list[Record]):
        sizes.append(len(records))

    async def story(scene):
        await create(scene, 100, ordering="none", rate_limit=1)
        await start_handler(scene, handle, "none", batch=10, max_wait=60)
        await asyncio.sleep(8)
        await (pause(scene.bus, 11) if action == "long pause" else scene.change(rate_limit="30/m"))
        await asyncio.sleep(8)
        assert sizes == []
        await asyncio.sleep(13)
        assert sizes[0] == 10

    play(story)


def test_a_record_that_is_released_from_a_running_call_pays_again():
    async def work(scene):
        async for record in scene.bus.join("g"):
            await scene.handle(record)
            record.release()

    async def story(scene):
        await create(scene, 1, ordering="none", rate_limit="1/m")
        scene.tasks.append(asyncio.create_task(work(scene)))
        await asyncio.sleep(1)
        await pause(scene.bus, 0.1)
        await asyncio.sleep(2)
        scene.gate.set()
        await asyncio.sleep(50)
        assert scene.begun == [0]
        await asyncio.sleep(10)
        assert scene.begun == [0, 0]

    play(story)
