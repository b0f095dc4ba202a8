"""``python -m benchmarks backup``: what backups cost publishers, and whether memory grows with the data.

First a broker is copied while nothing else happens, twice, the second time with eight times the data: the
peaks of the broker's and the copying process's own memory are compared. Then a client publishes as fast as it
can, and the copying process is paused every other turn: what was published in neighbouring turns is compared.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import select
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import uvloop

import holdfast
from benchmarks.harness import local_cluster
from benchmarks.options import Option, parse_options
from benchmarks.usage import memory
from holdfast.chaos.processes import BrokerProcess

MIB = 1 << 20
#: Published in the turns.
VALUES = [b'{"order":%d,"state":"paid","amount":1250,"currency":"EUR"}' % number for number in range(20_000)]
PUBLISHERS = 3


async def fill(bus: holdfast.Client, size: int) -> None:
    """Store so many bytes."""
    values = [os.urandom(1000) for _ in range(1000)]
    for _ in range(size // 1_000_000 + 1):
        await bus.publish_many("orders", values)


async def copy(address: str, folder: Path) -> None:
    """Take one whole backup after the other, until the process is ended; a line for each."""
    async with holdfast.connect(address) as bus:
        while True:
            point = await bus.backup(folder)
            shutil.rmtree(folder)
            print(point.bytes, flush=True)


class Copying:
    """A process that runs ``copy``."""

    def __init__(self, broker: BrokerProcess, folder: Path) -> None:
        self._broker = broker
        command = [sys.executable, "-m", "benchmarks.backup", "--copy", broker.endpoint, str(folder)]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE)
        #: The most memory seen, in bytes.
        self.broker = self.backup = 0

    def next(self) -> None:
        """Wait for the end of a backup."""
        ended = self._process.stdout
        while ended is not None and not select.select([ended], [], [], 0.02)[0]:
            self.broker = max(self.broker, *memory([self._broker.pid]))
            self.backup = max(self.backup, *memory([self._process.pid]))
        if ended is None or not ended.readline():
            raise SystemExit("the backup failed")

    def pause(self) -> None:
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    def end(self) -> None:
        self._process.kill()
        self._process.wait()


async def publish(bus: holdfast.Client, seconds: float) -> float:
    """Records a second."""
    published = 0
    began = time.perf_counter()

    async def one() -> None:
        nonlocal published
        while not published or time.perf_counter() - began < seconds:
            await bus.publish_many("load", VALUES)
            published += len(VALUES)

    await asyncio.gather(*[one() for _ in range(PUBLISHERS)])
    return published / (time.perf_counter() - began)


async def measure(broker: BrokerProcess, folder: Path, size: int, pairs: int, seconds: float) -> None:
    """Print the memory of two backups, and the speed of publishing beside one."""
    async with holdfast.connect(broker.endpoint) as bus:
        for topic in ("orders", "load"):
            await bus.create_topic(topic, partitions=4)
        await fill(bus, size // 8)
        small = Copying(broker, folder / "small")
        await asyncio.to_thread(small.next)
        small.end()
        await fill(bus, size - size // 8)
        await publish(bus, seconds)
        large = Copying(broker, folder / "large")
        await asyncio.to_thread(large.next)
        ratios = []
        for number in range(pairs):
            speeds = {}
            # In another order each time: the machine may get slower, or faster, by itself.
            for beside in (True, False) if number % 2 else (False, True):
                (large.resume if beside else large.pause)()
                speeds[beside] = await publish(bus, seconds)
            ratios.append(speeds[True] / speeds[False])
            print(f"{speeds[True]:,.0f} records/s, {speeds[False]:,.0f} without a backup", file=sys.stderr)
        large.end()
    for name in ("broker", "backup"):
        print(
            f"{name}: {getattr(small, name) / MIB:.0f} MiB of memory for {size / 8 / MIB:.0f} MiB of data, "
            f"{getattr(large, name) / MIB:.0f} MiB for {size / MIB:.0f} MiB"
        )
    ratio = statistics.median(ratios)
    print(
        f"publishing beside a backup: {ratio:.2f} of its speed without one, the median of {pairs} pairs "
        f"[{min(ratios):.2f} … {max(ratios):.2f}]"
    )


OPTIONS = (
    Option("--mib", 1024, quick=2, help="data in the broker"),
    Option("--pairs", 15, quick=1, help="turns with and without a backup"),
    Option("--seconds", 2.0, quick=0.05, help="of a turn"),
    Option("--copy", nargs=2, help=argparse.SUPPRESS),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    if options.copy:
        uvloop.run(copy(options.copy[0], Path(options.copy[1])))
    with tempfile.TemporaryDirectory() as directory, local_cluster(1) as cluster:
        (broker,) = cluster.brokers.values()
        work = measure(broker, Path(directory), options.mib * MIB, options.pairs, options.seconds)
        uvloop.run(work)


if __name__ == "__main__":
    main()
