"""With ``join`` and ``Receive``, ``max_lease`` charges the record that hangs, and none that waits for it."""

import asyncio

import pytest

from holdfast import GroupDefinition, Retry
from holdfast.cluster.levels import LATEST
from tests.support.sim_stage import Stage

LONGEST = 2
ORDERINGS = ["partition", "key", "none"]


@pytest.fixture
def dead_after():
    """Return a function that lets a program work on twelve records, and returns the dead letters."""
    stage = Stage(nodes=1, level=LATEST)
    process = stage.program()

    async def play(program, seconds, takes, partitions=1, attempts=1, **options):
        async def handle(record):
            await asyncio.sleep(takes.get(int(record.value), 0.45))

        async with process.client() as bus:
            await bus.create_topic("t", partitions=partitions)
            await bus.create_topic("dead", partitions=1)
            retry = Retry(attempts=attempts, initial=0.1)
            wanted = GroupDefinition(
                topics="t", max_lease=LONGEST, retry=retry, dead_letter="dead", **options
            )
            await bus.create_group("g", wanted)
            task = asyncio.create_task(program(bus, handle))
            for numbers in (range(7), range(7, 12)):
                await bus.publish_many("t", [b"%d" % n for n in numbers], [str(n) for n in numbers])
                await asyncio.sleep(1)
            await asyncio.sleep(seconds)
            assert not task.done()
            task.cancel()
            return sorted([int(letter.value) async for letter in bus.dead_letters("dead")])

    yield lambda *given, **named: stage.until(process.loop.create_task(play(*given, **named)), 200)
    stage.front.close()


async def joins(bus, handle):
    async for record in bus.join("g"):
        await handle(record)
        record.ack()


async def receives(bus, handle):
    while True:
        for each in await bus.receive("g", 5, wait=5):
            await handle(each.record)
            await bus.settle([each.token])


@pytest.mark.parametrize("attempts", [1, 3])
@pytest.mark.parametrize("ordering", ORDERINGS)
def test_a_loop_that_hangs_does_not_drain_the_backlog(dead_after, ordering, attempts):
    assert dead_after(joins, 16, {1: 1_000}, ordering=ordering, attempts=attempts) == [1]


@pytest.mark.parametrize("attempts", [1, 2])
@pytest.mark.parametrize("ordering", ORDERINGS)
def test_each_slow_call_of_a_loop_is_charged_in_its_own_partition(dead_after, ordering, attempts):
    slow = {0: 6.3, 1: 4.7, 7: 4.5, 11: 5.1}
    assert dead_after(joins, 45, slow, ordering=ordering, partitions=3, attempts=attempts) == list(slow)


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_each_forgotten_ack_is_charged(dead_after, ordering):
    async def forgets(bus, handle):
        async for record in bus.join("g"):
            if record.value not in (b"10", b"11"):
                record.ack()

    assert dead_after(forgets, 12, {}, ordering=ordering, attempts=2) == [10, 11]


@pytest.mark.parametrize("ordering", ["key", "none"])
def test_another_member_takes_the_records_behind_a_hanging_call(dead_after, ordering):
    async def two_loops(bus, handle):
        async def noting(record):
            await handle(record)
            done.add(int(record.value))

        async with asyncio.TaskGroup() as loops:
            loops.create_task(joins(bus, noting))
            await asyncio.sleep(2.5 * LONGEST)
            loops.create_task(joins(bus, noting))

    done = set()
    assert dead_after(two_loops, 16, {1: 1_000}, ordering=ordering) == [1]
    assert done == set(range(12)) - {1}


@pytest.mark.parametrize("seconds", [0.45, 0.8])
@pytest.mark.parametrize("ordering", ORDERINGS)
def test_the_rest_of_a_slow_response_loses_no_attempt(dead_after, ordering, seconds):
    assert dead_after(receives, 10, dict.fromkeys(range(12), seconds), ordering=ordering) == []


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_the_record_on_which_callers_hang_is_found(dead_after, ordering):
    async def restarts(bus, handle):
        while True:
            for each in await bus.receive("g", 5, wait=5):
                await handle(each.record)
                if each.record.value == b"1":
                    break
                await bus.settle([each.token])

    assert dead_after(restarts, 25, {1: 1.5 * LONGEST}, ordering=ordering) == [1]
