"""Drives one group of the drill ``bad-night``: its records, its worker and its ledger."""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, closing
from itertools import count, cycle, islice
from pathlib import Path

from holdfast import Client, GroupDefinition, Retry
from holdfast.chaos.drills.night import worker
from holdfast.chaos.drills.night.ledger import Kind, Ledger, Stage, value_of
from holdfast.chaos.drills.night.options import MAX_RETRYING
from holdfast.chaos.drills.night.totals import Totals, dead_topic
from holdfast.chaos.drills.night.verdict import COURSES
from holdfast.chaos.drills.procedure import STALL_SECONDS
from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.progress import Progress
from holdfast.chaos.drills.scene import Scene
from holdfast.errors import DeadlineExceededError, UnavailableError
from holdfast.records import partition_for

#: The kinds of the night's records repeat in this pattern, which has two dead letters for 100 other records.
_PATTERN = (*(Kind.RETRY, Kind.PARKED) * 49, Kind.RETRY, Kind.RELAPSING, Kind.DEAD, Kind.DEAD)
#: A ledger has room for so many records besides those of the night.
SPARE_RECORDS = 100_000
_PUBLISHED_AT_ONCE = 20_000
#: No retry becomes due by itself while the drill runs.
_RETRY_SECONDS = 24 * 3600
#: A retry counts as stuck this long after its failure.
_STUCK_SECONDS = 30.0
_POLL_SECONDS = 0.05
_REPORT_SECONDS = 15.0
#: A wait takes at most this share of the drill's time for counting.
_COUNTING_SHARE = 0.05


def night_of(records: int) -> list[Kind]:
    """Return the kinds of a night's records: so many retries and parked records, and some dead letters."""
    rounds = records // (len(_PATTERN) - _PATTERN.count(Kind.DEAD))
    return list(islice(cycle(_PATTERN), records + rounds * _PATTERN.count(Kind.DEAD)))


class Group:
    """Drives a group that reads the topic of its name.

    Attributes:
        kinds: the kind of each record that was published, by its number.
        night: how many records of each kind have failed at night.
    """

    def __init__(self, scene: Scene, bus: Client, name: str, ledger: Ledger, workers: Programs) -> None:
        self.name, self.ledger, self.workers = name, ledger, workers
        self.kinds: list[Kind] = []
        self.night: Counter[Kind] = Counter()
        self._scene, self._bus = scene, bus
        self._partitions = 0
        self._night_ended = math.inf

    async def create(self, partitions: int) -> None:
        """Create the topics and the group."""
        self._partitions = partitions
        await self._bus.create_topic(self.name, partitions=partitions)
        await self._bus.create_topic(dead_topic(self.name), partitions=1)
        definition = GroupDefinition(
            topics=self.name,
            ordering="key",
            retry=Retry(initial=_RETRY_SECONDS, maximum=_RETRY_SECONDS),
            dead_letter=dead_topic(self.name),
            max_retrying=MAX_RETRYING,
        )
        await self._bus.create_group(self.name, definition)

    async def start_worker(self) -> None:
        """Start the group's only worker, and wait until it serves all partitions."""
        await self.workers.start("worker", "work")
        await self.until_called(await self.publish_probes())

    async def stop_worker(self) -> None:
        """Stop the worker in good order."""
        status = await self.workers.stop("worker")
        self._scene.require(not status, "workers-survive", f"a stopped worker has ended with status {status}")

    async def publish(self, kinds: Sequence[Kind]) -> range:
        """Publish records with a key each, and return their numbers."""
        numbers = self._add(kinds)
        for first in range(0, len(numbers), _PUBLISHED_AT_ONCE):
            some = numbers[first : first + _PUBLISHED_AT_ONCE]
            values = [value_of(self.kinds[number], number) for number in some]
            await self._bus.publish_many(self.name, values, [b"%d" % number for number in some])
        return numbers

    async def publish_probes(self) -> range:
        """Publish a healthy record to each partition. Their calls show that all partitions are loaded."""
        numbers = self._add([Kind.HEALTHY] * self._partitions)
        keys: dict[int, bytes] = {}
        candidates = (b"probe %d.%d" % (numbers[0], each) for each in count())
        while len(keys) < self._partitions:
            key = next(candidates)
            keys.setdefault(partition_for(key, self._partitions), key)
        values = [value_of(Kind.HEALTHY, number) for number in numbers]
        await self._bus.publish_many(self.name, values, list(keys.values()))
        return numbers

    async def fail(self, kinds: Sequence[Kind]) -> None:
        """Publish the night's records, and wait until all their failures are stored."""
        self.night = Counter(kinds)
        await self.workers.start("worker", "fail")
        await self.publish(kinds)
        await self.until_done(Stage.NIGHT)
        (oldest,) = await self._bus.stuck_records(self.name, limit=1)
        is_traced = oldest.retry is not None and "worker.py" in oldest.retry.traceback
        self._scene.require(is_traced, "tracebacks-are-kept", f"{self.name} has stored {oldest.retry}")
        await self.stop_worker()
        self.ledger.stage, self._night_ended = Stage.MORNING, time.monotonic()

    def totals(self, stage: Stage) -> Totals:
        """Return what is true of the group after a stage."""
        left = {kind: n for kind, n in self.night.items() if COURSES[kind][0][-1] > stage}
        dead_letters = left.pop(Kind.DEAD, 0)
        retrying = sum(left.values())
        parked, are_old = (
            retrying - left.get(Kind.RETRY, 0),
            time.monotonic() > self._night_ended + _STUCK_SECONDS,
        )
        return Totals(self.name, retrying, retrying, parked, dead_letters, are_old)

    def due_in(self, stage: Stage) -> int:
        """Count the night's records that get a call in a stage."""
        return sum(n for kind, n in self.night.items() if stage in COURSES[kind][0])

    async def until_done(self, stage: Stage) -> None:
        """Wait until the night's records have had the calls of a stage, and their outcomes are stored."""
        numbers, due = range(self.night.total()), self.due_in(stage)

        async def uncalled() -> int:
            return due - len(numbers) + self.ledger.calls(stage, numbers).count(0)

        await self._until_none_left(f"calls of the stage {stage.name.lower()}", uncalled)
        await self.until_stored(stage)

    async def until_called(self, numbers: range) -> None:
        """Wait until each of these records has had a call."""

        async def uncalled() -> int:
            return self.ledger.attempts(numbers).count(0)

        await self._until_none_left("calls of new records", uncalled)

    async def until_stored(self, stage: Stage) -> None:
        """Wait until the group has settled all records, except those that wait after a stage."""
        waiting = self.totals(stage).retrying
        # A redrive publishes a copy of each dead letter.
        published = len(self.kinds) + (self.night[Kind.DEAD] if stage is Stage.REDRIVE else 0)

        async def unstored() -> int:
            partitions = (await self._bus.group(self.name)).partitions
            settled = sum(each.floor + each.settled_above for each in partitions)
            return abs(published - waiting - settled) + abs(waiting - sum(it.retrying for it in partitions))

        await self._until_none_left("outcomes to store", unstored)

    async def until_caught_up(self) -> None:
        """Wait until the group has settled all records."""

        async def unsettled() -> int:
            return sum(lag.records for lag in await self._bus.lag(self.name, linearizable=True))

        await self._until_none_left("records to settle", unsettled)

    def _add(self, kinds: Sequence[Kind]) -> range:
        self.kinds += kinds
        return range(len(self.kinds) - len(kinds), len(self.kinds))

    async def _until_none_left(self, what: str, count_left: Callable[[], Awaitable[int]]) -> None:
        """Wait until a count is 0, and report it now and then.

        Raises:
            DeadlineExceededError: the count has stalled.
            UnavailableError: the worker has died.
        """
        progress, reported = Progress(STALL_SECONDS), time.monotonic()
        while True:
            began = time.monotonic()
            if (left := await count_left()) <= 0:
                return
            if self.workers.died:
                log = await asyncio.to_thread(Path(self.workers.log_name).read_text)
                raise UnavailableError(f"the worker of {self.name} has died: {log[-1000:]}")
            text = f"{self.name}: {left:,} {what} are left"
            if progress.has_stalled(-left):
                raise DeadlineExceededError(f"{text}, without progress for {STALL_SECONDS:g} s")
            if began > reported + _REPORT_SECONDS:
                reported = began
                self._scene.say(text)
            await asyncio.sleep(min(1.0, max(_POLL_SECONDS, (time.monotonic() - began) / _COUNTING_SHARE)))


@asynccontextmanager
async def running_group(
    scene: Scene, name: str, partitions: int, records: int, release: Path | None
) -> AsyncIterator[Group]:
    """Create a group for a block, and end its worker afterwards.

    Args:
        records: how many records will fail at night.
        release: the tree of the worker's release, or None for this checkout.
    """
    path, endpoints = scene.directory / f"{name}.ledger", ",".join(scene.target.endpoints.values())
    bus = await scene.load.connect()
    with closing(Ledger.create(path, records + SPARE_RECORDS)) as ledger:
        workers = Programs(scene, worker.__name__, [endpoints, name, str(path)], release=release)
        try:
            group = Group(scene, bus, name, ledger, workers)
            await group.create(partitions)
            yield group
        finally:
            await workers.end()
