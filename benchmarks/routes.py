"""``python -m benchmarks routes``: what routes cost publishers, and how soon a copy follows its original.

Three local brokers. Records of 1 KiB go in turn to a topic without routes and to one with ten routes on a
header, which together match 10 % of them. The time with routes includes the wait for the last copy.
Finally, the same number of records is withdrawn from a topic that two routes have copied.
"""

from __future__ import annotations

import asyncio
import os
import statistics
from collections.abc import Sequence
from contextlib import aclosing
from pathlib import Path
from tempfile import TemporaryDirectory

import uvloop

import holdfast
from benchmarks.harness import Row, Stopwatch, calibration, local_cluster, report
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import processor_seconds
from holdfast.chaos.processes import LocalCluster

ROUTES, KINDS, WINDOW = 10, 100, 5_000
VALUE = b"x" * 1024


async def publish(bus: holdfast.Client, topic: str, count: int) -> None:
    """Publish records one by one, with a window of them in flight."""
    headers = [{"kind": str(kind)} for kind in range(KINDS)]
    before: list[asyncio.Future[holdfast.Ack]] = []
    for first in range(0, count, WINDOW):
        numbers = range(first, min(count, first + WINDOW))
        window = [bus.publish(topic, VALUE, headers=headers[number % KINDS]) for number in numbers]
        await asyncio.gather(*before)
        before = window
    await asyncio.gather(*before)


async def throughput(bus: holdfast.Client, count: int, rounds: int) -> Row:
    """Compare the speed of publishing with routes and without."""
    for topic in ("plain", "routed", *(f"kind{kind}" for kind in range(ROUTES))):
        await bus.create_topic(topic, partitions=3)
    for kind in range(ROUTES):
        await bus.set_route(f"kind{kind}", "routed", to=f"kind{kind}", where=f"headers.kind == '{kind}'")
    ratios = []
    for _ in range(rounds + 1):
        watch = Stopwatch()
        await publish(bus, "plain", count)
        plain, watch = watch.seconds, Stopwatch()
        await publish(bus, "routed", count)
        routes = await asyncio.gather(*(bus.wait_for_route(f"kind{kind}") for kind in range(ROUTES)))
        ratios.append(plain / watch.seconds)
    wanted = (rounds + 1) * sum(number % KINDS < ROUTES for number in range(count))
    assert sum(route.routed for route in routes) == wanted
    del ratios[0]  # The first round warms up.
    name = "publishing with ten routes, as a share of without"
    return Row.median(name, ratios, "ratio")


async def latency(bus: holdfast.Client, count: int) -> Row:
    """Compare the time until a reader has the copy with that of a single publish."""
    for topic in ("single", "copies"):
        await bus.create_topic(topic)
    await bus.set_route("calm", "single", to="copies")
    singles, copies = [], []
    async with aclosing(bus.replay("copies", follow=True)) as records:
        for _ in range(count):
            watch = Stopwatch()
            await bus.publish("plain", VALUE)
            singles.append(watch.seconds)
            watch = Stopwatch()
            await asyncio.gather(bus.publish("single", VALUE), anext(records))
            copies.append(watch.seconds)
    single = statistics.median(singles)
    low, middle, high = (each / single for each in statistics.quantiles(copies, n=4))
    return Row("publish to the routed copy, in single publishes", middle, "ratio", (low, high))


async def withdrawal(bus: holdfast.Client, cluster: LocalCluster, count: int) -> list[Row]:
    """Withdraw records that have two routed copies each, and take the time from the selection to the end."""
    for topic in ("garbage", "first", "second"):
        await bus.create_topic(topic, partitions=3)
    for target in ("first", "second"):
        await bus.set_route(target, "garbage", to=target)
    await publish(bus, "garbage", count)
    for target in ("first", "second"):
        await bus.wait_for_route(target, timeout=600)
    pids = [os.getpid(), *(broker.pid for broker in cluster.brokers.values())]
    with TemporaryDirectory() as folder:
        before, watch = sum(map(processor_seconds, pids)), Stopwatch()
        done = await bus.withdraw("garbage", start="earliest", end="latest", save=Path(folder, "saved"))
        seconds, used = watch.seconds, sum(map(processor_seconds, pids)) - before
    assert list(done.by_topic.values()) == [count] * 3
    return [
        Row.median("withdrawing records with two routed copies each", [seconds], "s"),
        Row.median("its processor time, of the client and all brokers", [used], "s"),
    ]


async def measure(cluster: LocalCluster, records: int, rounds: int) -> list[Row]:
    """Take all figures."""
    async with holdfast.connect(cluster.endpoints) as bus:
        rows = [await throughput(bus, records, rounds), await latency(bus, 100 * rounds)]
        return rows + await withdrawal(bus, cluster, records)


OPTIONS = (
    BROKERS,
    Option("--records", 100_000, quick=200, help="of each round and topic"),
    Option("--rounds", 5, quick=1),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    with local_cluster(options.brokers) as cluster:
        print(calibration())
        report(uvloop.run(measure(cluster, options.records, options.rounds)))


if __name__ == "__main__":
    main()
