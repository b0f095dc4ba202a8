"""``python -m benchmarks named-replays``: what a named replay costs publishers and live records.

Three local brokers, and a worker in a process of its own. Each round measures with the replay paused and
then with it running at ``--rate``. A live record's latency runs from the publish call to its handler.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from multiprocessing.connection import Connection

import uvloop

import holdfast
from benchmarks.harness import Row, Stopwatch, calibration, local_cluster, report
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.routes import publish
from holdfast.chaos.processes import LocalCluster

TOPIC, GROUP, REPLAY = "orders", "billing", "fix"
#: Seconds between two live records.
LIVE_INTERVAL = 0.005
#: Seconds before each measurement, in which the brokers finish the work of the one before.
REST = 0.5


def work(endpoints: Sequence[str], latencies: Connection) -> None:
    """Handle the group's records until the process is ended, and report the latency of each live one."""

    async def handle(record: holdfast.Record) -> None:
        if record.replay is None:
            latencies.send(time.monotonic() - float(record.value))

    async def run() -> None:
        async with holdfast.connect(endpoints) as bus:
            bus.subscriber(TOPIC, group=GROUP, on_replay="run")(handle)
            await bus.run()

    uvloop.run(run())


async def live_p99(bus: holdfast.Client, latencies: Connection, count: int) -> float:
    """Return the 99th percentile of the time from a publish call to the handler."""
    found = []
    for _ in range(count):
        await bus.publish(TOPIC, repr(time.monotonic()))
        found.append(await asyncio.to_thread(latencies.recv))
        await asyncio.sleep(LIVE_INTERVAL)
    return float(statistics.quantiles(found, n=100)[-1])


async def publish_speed(bus: holdfast.Client, count: int) -> float:
    """Return the records per second of a publisher to another topic."""
    watch = Stopwatch()
    await publish(bus, "plain", count)
    return count / watch.seconds


async def ratios(bus: holdfast.Client, figure: Callable[[], Awaitable[float]], rounds: int) -> list[float]:
    """Return for each round a figure during the replay, as a multiple of the figure without it."""
    found = []
    for _ in range(rounds + 1):
        await bus.pause_replay(REPLAY)
        await asyncio.sleep(REST)
        usual = await figure()
        await bus.resume_replay(REPLAY)
        while not (await bus.replay_info(REPLAY)).members:
            await asyncio.sleep(0.01)
        await asyncio.sleep(REST)
        before, watch = await bus.replay_info(REPLAY), Stopwatch()
        found.append(await figure() / usual)
        after = await bus.replay_info(REPLAY)
        assert after.state == "running", "the replay has ended too early: raise --window"
        print(
            f"{found[-1]:.2f} of {usual:.4g}, at {(after.done - before.done) / watch.seconds:,.0f} replayed/s"
        )
    return found[1:]  # The first round warms up.


async def measure(cluster: LocalCluster, arguments: argparse.Namespace) -> list[Row]:
    """Take both figures."""
    context = multiprocessing.get_context("spawn")
    latencies, theirs = context.Pipe(duplex=False)
    worker = context.Process(target=work, args=(list(cluster.endpoints), theirs), daemon=True)
    async with holdfast.connect(cluster.endpoints) as bus:
        for topic in (TOPIC, "plain"):
            await bus.create_topic(topic, partitions=3)
        for _ in range(0, arguments.window, 1_000):
            await bus.publish_many(TOPIC, [b"x" * 100] * 1_000)
        await bus.create_group(GROUP, holdfast.GroupDefinition(topics=TOPIC))
        await bus.seek_group(GROUP, TOPIC, "latest")
        await bus.start_replay(REPLAY, GROUP, start="earliest", rate=arguments.rate)
        worker.start()
        try:
            p99 = await ratios(bus, lambda: live_p99(bus, latencies, arguments.live), arguments.rounds)
            speed = await ratios(bus, lambda: publish_speed(bus, arguments.records), arguments.rounds)
        finally:
            worker.terminate()
            worker.join()
    return [
        Row.median("publishing beside a named replay, as a share of without", speed, "ratio"),
        Row.median("p99 of live records during a replay, in usual p99s", p99, "ratio"),
    ]


OPTIONS = (
    BROKERS,
    Option("--rate", 2_000.0, quick=20, help="of the replay; inf: no limit"),
    Option("--window", 500_000, quick=5000, help="records of the replay"),
    Option("--records", 100_000, quick=100, help="published in each measurement"),
    Option("--live", 1_000, quick=5, help="live records in each measurement"),
    Option("--rounds", 4, quick=1),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    with local_cluster(options.brokers) as cluster:
        print(calibration())
        report(uvloop.run(measure(cluster, options)))


if __name__ == "__main__":
    main()
