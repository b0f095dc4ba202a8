"""Measures what kills cost real handlers in virtual time, with a record that is to blame and without one.

Run this file as a script to print the table of the manual.
"""

from __future__ import annotations

import asyncio
import logging
import random
import statistics

import pytest

from holdfast import Record, Retry, subscriber
from holdfast.cluster.delivery.fetching.suspects import SuspectSearch
from holdfast.testing import TestBus

ATTEMPTS = 3


class Worker:
    """Restarts one handler after each death. Its calls take 1 to 30 s, whatever the size of a batch."""

    def __init__(self, seed=0, *, rounds=2, partitions=1, seconds=(1, 30), has_killer=False, **options):
        self.options = {"ordering": "none", "concurrency": 1, **options}
        at_once = self.options["concurrency"] * self.options.get("batch", 1)
        self.partitions = partitions
        self.draw = random.Random(seed)
        self.seconds = [self.draw.uniform(*seconds) for _ in range(rounds * at_once)]
        self.killer = self.draw.randrange(at_once) if has_killer else None
        self.bus = TestBus()
        self.ended = {}
        self.crashes = 0
        self.member = self.backoff = None

    async def run(self, kills=0, lives=(0.5, 0.9)):
        """Return the seconds that the last worker needs for all records."""
        async with self.bus as bus:
            for partition in range(self.partitions):
                bus.create_topic(f"t{partition}", 1)
            for number in range(len(self.seconds)):
                await bus.publish(f"t{number % self.partitions}", b"%d" % number, b"%d" % number)
            for _ in range(kills):
                self._start()
                await bus.advance(self.draw.uniform(*lives))
                bus.kill(self.member)
                await bus.advance(2)
            began = bus.clock.time()
            self._start()
            for _ in range(200):
                await bus.advance(max(self.seconds))
                self.dead = [int(letter.value) for letter in bus.dead_letters("dead")]
                if len({*self.ended, *self.dead}) == len(self.seconds):
                    return max(self.ended.values(), default=began) - began
        raise AssertionError("the worker does not finish")

    def _start(self):
        async def many(records: list[Record]) -> None:
            numbers = [int(record.value) for record in records]
            await clock.sleep(self.seconds[numbers[0]])
            if self.killer in numbers:
                self.crashes += 1
                clock.call_later(2, self._start)
                clock.call_later(0, lambda: self.bus.kill(member))
                await clock.sleep(1)
            self.ended.update(dict.fromkeys(numbers, clock.time()))

        async def one(record: Record) -> None:
            await many([record])

        clock = self.bus.clock
        retry = Retry(0 if self.killer is None else ATTEMPTS, initial=self.backoff, maximum=self.backoff)
        decorate = subscriber("t*", group="g", retry=retry, dead_letter="dead", **self.options)
        member = self.member = self.bus.include(decorate(many if "batch" in self.options else one))


async def slowdown(kills, seed=0, **options):
    """Return how many times as long the last worker takes after so many kills."""
    return await Worker(seed, **options).run(kills, lives=(0.5, 5)) / await Worker(seed, **options).run()


async def crashes(seed=0, **options):
    """Return the crashes that a killing record causes, and check that it is the only dead letter."""
    worker = Worker(seed, has_killer=True, **options)
    await worker.run()
    assert worker.dead == [worker.killer]
    return worker.crashes


KINDS = {
    "one call": {},
    "unordered": {"concurrency": 16},
    "by key": {"ordering": "key", "concurrency": 16, "partitions": 3},
    "tenants": {"ordering": "key", "concurrency": 16, "fair_by": "key"},
    "by partition": {"ordering": "partition", "concurrency": 12, "partitions": 12},
    "batches": {"batch": 16},
    "ordered batches": {"ordering": "partition", "batch": 8, "concurrency": 2, "partitions": 2},
}


@pytest.mark.parametrize("backoff", [0, 100], ids=["default policy", "long backoff"])
@pytest.mark.parametrize("options", KINDS.values(), ids=KINDS)
async def test_kills_slow_a_healthy_worker_within_the_bounds(options, backoff):
    """This is the worst case: all records are lost, and all could have ended in one call's time."""
    for kills, bound in {1: 2 * 1, 2: 2 * 4, 10: 2 * 9 + backoff if backoff else 2 * 8}.items():
        worker = Worker(rounds=1, seconds=(2, 2), **options)
        worker.backoff = backoff or None
        assert await worker.run(kills) < bound + 0.5, kills


async def test_one_record_pauses_the_process_although_several_wait_for_their_backoffs(monkeypatch):
    sent, add = [], SuspectSearch.add

    def noting(search, holder, suspect, *times):
        sent.append((holder, suspect.width))
        add(search, holder, suspect, *times)

    monkeypatch.setattr(SuspectSearch, "add", noting)
    worker = Worker(rounds=1, seconds=(2, 2), concurrency=16)
    worker.backoff = 100
    await worker.run(kills=10)
    assert [width for holder, width in sent if holder is sent[-1][0]].count(0) == 1


@pytest.mark.parametrize("ordering", ["none", "key"])
async def test_suspects_do_not_wait_behind_a_backlog(ordering):
    worker = Worker(rounds=8, seconds=(2, 2), concurrency=8, ordering=ordering)
    await worker.run(kills=2)
    began = min(worker.ended.values()) - 2
    assert max(worker.ended[number] for number in range(8)) - began < 2 * 4 + 0.5


@pytest.mark.parametrize("options", KINDS.values(), ids=KINDS)
async def test_a_killer_costs_one_more_crash_for_each_factor_of_four(options):
    assert await crashes(seconds=(1, 3), **options) == ATTEMPTS + (3 if options else 2)


@pytest.mark.release
@pytest.mark.parametrize(("concurrency", "most_crashes"), [(16, 6), (200, 8)])
@pytest.mark.parametrize("seed", range(5))
async def test_the_table_of_the_manual(concurrency, most_crashes, seed):
    for kills, bound in {1: 1.2, 2: 4, 10: 8}.items():
        assert await slowdown(kills, seed, concurrency=concurrency) <= bound
    assert await crashes(seed, concurrency=concurrency) <= most_crashes


async def print_table(seeds=5):
    for concurrency in (16, 200):
        row = []
        for kills in (1, 2, 10):
            ratios = [await slowdown(kills, seed, concurrency=concurrency) for seed in range(seeds)]
            row.append(f"{statistics.mean(ratios):.1f} (at most {max(ratios):.1f})")
        most = max([await crashes(seed, concurrency=concurrency) for seed in range(seeds)])
        print(concurrency, *row, most, sep=" | ")


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    asyncio.run(print_table())
