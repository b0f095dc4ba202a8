"""Records that return after a recall go on where they were, however often they are recalled."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from holdfast import GroupDefinition, Record, Retry
from holdfast.client.handlers.scheduling import recalled
from holdfast.client.handlers.scheduling.job import Job
from holdfast.records import partition_for
from tests.groups.recall_kit import OPTIONS, play


def key_in(partition, partitions):
    return next(key for key in (b"%d" % n for n in count()) if partition_for(key, partitions) == partition)


async def cancel(bus):
    ack = await bus.publish("t", b"-1", key_in(0, 2))
    await asyncio.sleep(0.1)
    await bus.discard_record("g", ("t", ack.partition, ack.offset))


async def erase(bus):
    await bus.publish("t", b"-1", "gone")
    await asyncio.sleep(0.1)
    await bus.erase("t", "gone")


async def pause(bus):
    await bus.pause_group("g")
    await asyncio.sleep(0.1)
    await bus.resume_group("g")


async def start(scene, handle, ordering, *, partitions=1, workers=1, **options):
    async def work():
        async with scene.process.client(OPTIONS) as bus:
            bus.subscriber("t", group="g", ordering=ordering, **options)(handle)
            await bus.run(signals=False)

    await scene.bus.create_topic("t", partitions=partitions)
    await scene.bus.create_topic("dead", partitions=1)
    definition = GroupDefinition(topics="t", ordering=ordering, retry=Retry(attempts=1), dead_letter="dead")
    await scene.bus.create_group("g", definition)
    scene.tasks += [asyncio.create_task(work()) for _ in range(workers)]
    await asyncio.sleep(1)


async def disturb(bus, action, every, times):
    for _ in range(times):
        await asyncio.sleep(every)
        await action(bus)


def now():
    return asyncio.get_running_loop().time()


@pytest.mark.parametrize("action", [cancel, erase, pause])
@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
def test_a_batch_begins_when_max_wait_is_over_and_no_sooner(ordering, action):
    calls = []

    async def handle(records: list[Record]):
        calls.append((now(), [int(it.value) for it in records]))

    async def story(scene):
        await start(scene, handle, ordering, batch=100, max_wait=10)
        await scene.bus.publish_many("t", [b"0", b"1", b"2"])
        published = now()
        await disturb(scene.bus, action, every=2.7, times=4)
        assert calls == [(pytest.approx(published + 10, abs=0.3), [0, 1, 2])]

    play(story)


def test_a_record_that_returns_behind_younger_ones_waits_no_longer():
    began = []

    async def handle(records: list[Record]):
        began.append(now())

    async def story(scene):
        await start(scene, handle, "none", partitions=2, batch=100, max_wait=10)
        await scene.bus.publish("t", b"0", key_in(0, 2))
        published = now()
        await asyncio.sleep(5)
        await scene.bus.publish("t", b"1", key_in(1, 2))
        await cancel(scene.bus)
        await asyncio.sleep(6)
        assert began == [pytest.approx(published + 10, abs=0.3)]

    play(story)


def test_a_record_that_moves_between_workers_waits_once_in_each():
    handled = []

    async def handle(records: list[Record]):
        handled.extend(int(it.value) for it in records)

    async def story(scene):
        await start(scene, handle, "none", workers=2, batch=100, max_wait=5)
        await scene.bus.publish_many("t", [b"0", b"1", b"2"])
        await disturb(scene.bus, pause, every=1, times=10)
        assert sorted(handled) == [0, 1, 2]

    play(story)


@pytest.mark.parametrize("every", [0.6, 2.2])
@pytest.mark.parametrize("ordering", ["partition", "none"])
def test_the_halving_of_a_failed_batch_goes_on(ordering, every):
    handled, failed = [], []

    async def handle(records: list[Record]):
        values = [int(it.value) for it in records]
        await asyncio.sleep(1)
        if 0 in values:
            failed.append(len(values))
            raise ValueError("bad record")
        handled.extend(values)

    async def story(scene):
        await start(scene, handle, ordering, batch=32)
        await scene.bus.publish_many("t", [b"%d" % n for n in range(64)])
        await disturb(scene.bus, pause, every, times=int(16 / every))
        assert failed == [32, 16, 8, 4, 2, 1]
        assert (handled if ordering == "partition" else sorted(handled)) == list(range(1, 64))
        assert [letter.value async for letter in scene.bus.dead_letters("dead")] == [b"0"]

    play(story)


def test_a_recalled_partition_keeps_its_turn():
    partitions, offsets = [], count(19, -1)

    async def handle(record: Record):
        partitions.append(record.partition)
        await asyncio.sleep(1)

    async def story(scene):
        await start(scene, handle, "partition", partitions=4, prefetch=100)
        for partition in range(4):
            await scene.bus.publish_many("t", [b""] * 20, [key_in(partition, 4)] * 20)
        partitions.clear()
        await disturb(scene.bus, lambda bus: bus.discard_record("g", ("t", 0, next(offsets))), 1.3, times=10)
        assert sorted(partitions[:12]) == sorted([0, 1, 2, 3] * 3)

    play(story)


def test_the_oldest_records_are_forgotten_beyond_the_limit(monkeypatch):
    def job(offset, most):
        return Job(("t", 0, offset), ("t", 0), most, 0.0, None, skip=False)

    monkeypatch.setattr(recalled, "_SPARE", 1)
    memory, returned = recalled.RecalledJobs(), [job(offset, 8) for offset in range(5)]
    for offset in range(5):
        memory.remember(job(offset, 4), capacity=2)
    for each in returned:
        memory.restore(each, max_wait=0)
    assert [each.most for each in returned] == [8, 8, 4, 4, 4]


def test_hanging_retries_do_not_take_the_slot_of_a_batch_that_is_filling():
    begun = []

    async def handle(records: list[Record]):
        begun.append(records[0].value)
        if records[0].value == b"bad":
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(40)
            await asyncio.sleep(40)
            raise TimeoutError

    async def story(scene):
        async def work():
            async with scene.process.client(OPTIONS) as bus:
                bus.subscriber("t", group="g", batch=10, max_wait=2, timeout=1)(handle)
                await bus.run(signals=False)

        await scene.bus.create_topic("t", partitions=5)
        await scene.bus.create_group("g", GroupDefinition(topics="t", retry=Retry(initial=1, maximum=1)))
        await scene.bus.publish_many("t", [b"bad"] * 2, [key_in(0, 5), key_in(1, 5)])
        scene.tasks.append(asyncio.create_task(work()))
        await asyncio.sleep(10)
        await scene.bus.publish("t", b"good", key_in(4, 5))
        await asyncio.sleep(125)
        assert b"good" in begun[:4]

    play(story)
