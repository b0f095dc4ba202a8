"""``python -m benchmarks backup-growth``: the size and the work of an hourly backup over 90 days.

A real broker runs in this process, and its wall clock skips from one publish to the next. It gets a fraction
of ten single publishes a second, and its quota and the backup's limits in bytes shrink by that fraction. Of
100 records, 99 are kept for a week, and one for ever. Each hour ends like the shipped job: with a backup, and
a pruning to 30 days. The backup is kept in memory.

The *needed* data is the newest state's tables, the log entries that the state of 30 days ago refers to, and
all later entries, compressed like a backup. Work is the most that a run and its pruning took in the period.
"""

from __future__ import annotations

import asyncio
import logging
import random
import statistics
import tempfile
import time
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

import uvloop

import holdfast
from benchmarks.options import Option, parse_options
from holdfast.backup import checking, pruning, restoring
from holdfast.backup_format.catalog import Catalog
from holdfast.backup_format.segments import FILE_BYTES, LogWriter, read_log
from holdfast.chaos.memory_target import MemoryTarget
from holdfast.client.calls import backup_taking
from holdfast.rpc.features.retention.job import Retention
from holdfast.rpc.node.clock import SystemClock
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import MIB, make
from holdfast.storage import references, snapshot

HOUR_US = 3_600_000_000
KEEP_HOURS = 30 * 24
PUBLISHES_AN_HOUR = 36_000
#: Brokers refuse a smaller quota. It keeps as few log entries as any smaller one would.
SMALLEST_QUOTA = 64 * MIB


class SteppingClock(SystemClock):
    """Has a wall time that moves only when the benchmark moves it."""

    def __init__(self) -> None:
        self.now_us = super().wall_us()

    def wall_us(self) -> int:
        return self.now_us


@dataclass(frozen=True, slots=True)
class Work:
    """Holds what one run and its pruning took: processor seconds, with the broker's, and reads."""

    seconds: float
    files: int
    bytes: int


class History:
    """Publishes and backs up hour by hour."""

    def __init__(self, broker: Broker, bus: holdfast.Client, clock: SteppingClock, size: int) -> None:
        self._broker, self._bus, self._clock, self._size = broker, bus, clock, size
        self._retention = Retention(broker._services.node)
        self._random = random.Random(1)
        self._published = 0
        self._target = MemoryTarget()
        #: For the hours at which a reported period's kept time begins: the log index, and the wanted entries.
        self._states: dict[int, tuple[int, list[int]]] = {0: (0, [])}
        self.work: list[Work] = []

    async def pass_hour(self, publishes: int) -> None:
        for _ in range(publishes):
            self._clock.now_us += HOUR_US // publishes
            self._published += 1
            topic = "orders" if self._published % 100 else "accounts"
            await self._bus.publish(topic, self._random.randbytes(self._size))
        await self._retention.run_once()
        target, began = self._target, time.process_time()
        target.reads = target.read_bytes = 0
        await backup_taking.Taking(self._bus._connected, target).run()
        if pruning.prune(target, KEEP_HOURS * HOUR_US).wants_tables:
            await backup_taking.Taking(self._bus._connected, target, full=True).run()
        self.work.append(Work(time.process_time() - began, target.reads, target.read_bytes))

    def note_state(self, hour: int) -> None:
        with self._broker.store.read() as r:
            self._states[hour] = snapshot.point(r).last_index, [index for index, _ in references.scan(r)]

    async def describe(self, hour: int) -> str:
        """Return a row of the table, and begin the next period."""
        fresh = await backup_taking.Taking(self._bus._connected, MemoryTarget()).run()
        tables = sum(file.bytes for file in fresh.tables)
        catalog = Catalog(self._target)
        log = self._needed_log(catalog, *self._states[max(0, hour - KEEP_HOURS)])
        size = sum(self._target.sizes().values())
        work, self.work = self.work, []
        seconds = [each.seconds * 1000 for each in work]
        return (
            f"{hour // 24:>4} {size / 1e6:>10.2f} {tables / 1e6:>10.2f} {log / 1e6:>8.2f} "
            f"{size / (tables + log):>6.2f} {sum(bool(each.tables) for each in catalog.points):>7} "
            f"{len(catalog.points):>7} {max(each.files for each in work):>11} "
            f"{max(each.bytes for each in work) / 1e6:>8.2f} "
            f"{statistics.median(seconds):>10.0f} {max(seconds):>11.0f}"
        )

    def _needed_log(self, catalog: Catalog, index: int, wanted: Sequence[int]) -> int:
        writer = LogWriter(MemoryTarget())
        for entry in read_log(self._target, catalog.log(), 1, catalog.newest()):
            at = bisect_left(wanted, entry.log_index)
            if entry.log_index > index or entry.log_index in wanted[at : at + 1]:
                writer.add([entry])
        writer.flush()
        return sum(segment.bytes for segment in writer.segments)

    def check(self, folder: Path, hours: int) -> None:
        """Exit unless the backup is whole, and restores both ends of the kept time."""
        if problems := checking.verify(self._target).problems:
            raise SystemExit(f"the backup is not whole: {problems[0]}")
        oldest_us = self._clock.now_us - min(hours - 2, KEEP_HOURS) * HOUR_US
        restoring.restore(self._target, folder / "oldest", time=oldest_us)
        restoring.restore(self._target, folder / "newest")


async def measure(folder: Path, days: int, every: int, divisor: int, size: int) -> None:
    """Print a row for each period."""
    clock = SteppingClock()
    settings = make(
        listen="127.0.0.1:0",
        data_dir=folder / "live",
        quota_bytes=max(SMALLEST_QUOTA, make().quota_bytes // divisor),
        maintenance={"interval_ms": 3_600_000, "clock_jump_wait_ms": 0},
    )
    async with Broker(settings, clock=clock) as broker:
        await broker.wait_ready()
        async with holdfast.connect(broker.client_address) as bus:
            await bus.create_topic("orders", retention_ms=7 * 24 * HOUR_US // 1000)
            await bus.create_topic("accounts")
            history = History(broker, bus, clock, size)
            print(f"1/{divisor} of ten publishes a second, {size} random bytes each")
            print(
                " day  backup MB  tables MB   log MB  ratio  copies  points  files read  MB read  median ms"
                "  longest ms"
            )
            for hour in range(1, days * 24 + 1):
                await history.pass_hour(max(1, PUBLISHES_AN_HOUR // divisor))
                if (hour + KEEP_HOURS) % (every * 24) == 0:
                    history.note_state(hour)
                if hour % (every * 24) == 0:
                    print(await history.describe(hour), flush=True)
    await asyncio.to_thread(history.check, folder, days * 24)


OPTIONS = (
    Option("--days", 90, quick=1),
    Option("--every", 30, quick=1, help="days between two rows"),
    Option("--divisor", 1000, quick=12_000, help="by which the rate and the limits are divided"),
    Option("--size", 100, help="bytes of a record"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    divisor = options.divisor
    logging.disable(logging.WARNING)  # The broker warns of each step of its clock.
    with (
        tempfile.TemporaryDirectory() as directory,
        patch.object(backup_taking, "_TABLES_AFTER", backup_taking._TABLES_AFTER // divisor),
        patch.object(LogWriter.__init__, "__defaults__", (FILE_BYTES // divisor,)),
    ):
        uvloop.run(measure(Path(directory), options.days, options.every, divisor, options.size))


if __name__ == "__main__":
    main()
