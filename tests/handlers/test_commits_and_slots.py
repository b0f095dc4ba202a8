"""A call that waits for its commit holds its key or partition, and a slot only if it has to."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager

import pytest

from holdfast import Record, subscriber
from holdfast.client.handlers.runner import Runner
from holdfast.errors import UnavailableError
from holdfast.testing.clock import VirtualClock

from .kit import record, turns
from .suspect_kit import Member, suspect


class Worker:
    """Runs an exactly-once handler whose commits end only when the test says so."""

    def __init__(self):
        self.clock, self.member = VirtualClock(), Member()
        self.member.by_transaction = True
        self.began, self.running, self.most_running = [], 0, 0
        self.commits = defaultdict(asyncio.get_running_loop().create_future)

    @asynccontextmanager
    async def transaction(self, records):
        yield None
        await self.commits[records[0].offset]

    async def start(self, records, seconds=0.0, **options):
        @subscriber("orders", group="g", semantics="exactly_once", **options)
        async def handle(record: Record) -> None:
            self.began.append(record.offset)
            self.running += 1
            self.most_running = max(self.most_running, self.running)
            await asyncio.sleep(0)
            self.clock.move(self.clock.time() + seconds)
            self.running -= 1

        self.runner = Runner(handle, self.member, transaction=self.transaction, timers=self.clock)
        self.task = asyncio.create_task(self.runner.run())
        self.member.deliver(*records)
        await self.rest()

    async def commit(self, *offsets):
        for offset in offsets:
            self.commits[offset].set_result(None)
        await self.rest()

    async def rest(self):
        before = None
        while before != len(self.began):
            before = len(self.began)
            await turns()


@pytest.fixture
async def worker():
    yield (made := Worker())
    made.runner.abort()
    await made.task


@pytest.mark.parametrize("ordering", ["key", "partition"])
async def test_only_the_same_key_or_partition_waits_for_a_commit(worker, ordering):
    records = [record(n, partition=n % 3, key=b"%d" % (n % 3)) for n in range(9)]
    await worker.start(records, ordering=ordering, prefetch=9)
    assert worker.began == [0, 1, 2]
    await worker.commit(1)
    assert (worker.began, worker.most_running) == ([0, 1, 2, 4], 1)


async def test_a_failed_commit_gives_back_the_later_records_of_its_key_only(worker):
    await worker.start([record(n, key=b"%d" % (n % 2)) for n in range(4)], ordering="key", prefetch=4)
    worker.commits[0].set_exception(UnavailableError("no leader"))
    await worker.commit(1)
    assert (worker.began, worker.member.outcomes) == ([0, 1, 3], {0: "release", 2: "release"})


@pytest.mark.parametrize(("seconds", "without_slot"), [(0, 512), (0.0039, 5), (0.019, 1), (0.021, 0)])
async def test_waiting_commits_are_bounded_by_the_work_that_a_crash_repeats(worker, seconds, without_slot):
    await worker.start(map(record, range(1_100)), seconds, ordering="none", prefetch=600)
    assert len(worker.began) == 1 + without_slot
    await worker.commit(*worker.began)
    assert len(worker.began) == 2 * (1 + without_slot)


async def test_slow_handlers_repeat_no_more_than_their_concurrency(worker):
    await worker.start(map(record, range(50)), 0.021, ordering="none", concurrency=16)
    assert len(worker.began) == 16


async def test_an_explicit_prefetch_counts_the_waiting_commits(worker):
    await worker.start(map(record, range(200)), ordering="none", concurrency=2, prefetch=5)
    for done in range(0, 100, 5):
        assert (len(worker.began), len(worker.member.coming)) == (done + 5, 195 - done)
        await worker.commit(*worker.began[done:])
    assert worker.most_running == 2


async def test_a_suspect_waits_for_all_commits_and_keeps_its_slot_for_its_own(worker):
    await worker.start([record(0), record(1)], ordering="none", prefetch=10)
    worker.member.deliver(suspect(2))
    await worker.commit(0)
    assert worker.began == [0, 1]
    await worker.commit(1)
    worker.member.deliver(record(3))
    await worker.rest()
    assert (worker.began, worker.runner._core.commit_seconds) == ([0, 1, 2], {})
    await worker.commit(2)
    assert worker.began == [0, 1, 2, 3]


async def test_a_stop_waits_for_commits_without_a_slot(worker):
    await worker.start(map(record, range(3)), ordering="none", prefetch=3)
    worker.runner.stop()
    await worker.commit(0, 2)
    assert not worker.member.closed
    await worker.commit(1)
    assert (worker.member.closed, worker.member.outcomes) == (True, {})
