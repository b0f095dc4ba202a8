"""``python -m benchmarks http-batches``: compares publishing batches by HTTP with the client library.

Three local brokers and a console. Both sides publish the same batches of keyed records, with the same number
of batches in flight, in alternating rounds. The HTTP side's time includes writing the JSON.
"""

from __future__ import annotations

import argparse
import asyncio
import http.client
import os
import statistics
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing

import msgspec
import uvloop

import holdfast
from benchmarks.harness import Row, Stopwatch, calibration, local_cluster, report
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import processor_seconds
from holdfast.chaos.console import RunningConsole, running_console

IN_FLIGHT = 4


async def timed(sender: Callable[[], Awaitable[None]], pid: int) -> tuple[float, float]:
    """Run the concurrent senders, and return the elapsed seconds and the processor seconds of a process."""
    watch, before = Stopwatch(), processor_seconds(pid)
    await asyncio.gather(*(sender() for _ in range(IN_FLIGHT)))
    return watch.seconds, processor_seconds(pid) - before


async def compare(
    bus: holdfast.Client, console: RunningConsole, size: int, options: argparse.Namespace
) -> Row:
    """Compare the two ways for values of one size."""
    topic = f"values-of-{size}"
    await bus.create_topic(topic, partitions=3)
    keys = [f"customer-{number}" for number in range(options.batch)]
    texts = [f"{number:0{size}}" for number in range(options.batch)]
    values = [text.encode() for text in texts]

    async def by_library() -> None:
        for _ in range(options.batches):
            await bus.publish_many(topic, values, keys)

    def post_all() -> None:
        with closing(http.client.HTTPConnection(console.url.removeprefix("http://"))) as connection:
            for _ in range(options.batches):
                records = [{"key": key, "value": text} for key, text in zip(keys, texts, strict=True)]
                body = msgspec.json.encode({"records": records})
                connection.request("POST", f"/v1/topics/{topic}/records/batch", body)
                response = connection.getresponse()
                answer = response.read()
                assert response.status == 200, answer

    rounds = [
        (
            await timed(by_library, os.getpid()),
            await timed(lambda: asyncio.to_thread(post_all), console.process.pid),
        )
        for _ in range(options.rounds + 1)
    ]
    count = IN_FLIGHT * options.batches * options.batch
    stored = sum(partition.end_offset for partition in (await bus.topic(topic)).partition_info)
    assert stored == 2 * len(rounds) * count
    del rounds[0]  # The first round warms up.
    for side, name in enumerate(("library", "console")):
        seconds, processor = (statistics.median(each[side][part] for each in rounds) for part in (0, 1))
        print(
            f"{size} B, {name}: {count / seconds:,.0f} records/s, {processor / count * 1e6:.2f} µs a record"
        )
    ratios = [library[0] / by_http[0] for library, by_http in rounds]
    name = f"batches of {size} B values by HTTP, as a share of the library"
    return Row.median(name, ratios, "ratio")


async def run(endpoints: list[str], console: RunningConsole, options: argparse.Namespace) -> list[Row]:
    """Compare small and large values."""
    async with holdfast.connect(endpoints, context="") as bus:
        return [await compare(bus, console, size, options) for size in (100, 1024)]


OPTIONS = (
    BROKERS,
    Option("--batch", 1000, quick=10, help="records in a batch"),
    Option("--batches", 25, quick=2, help="batches of each sender in a round"),
    Option("--rounds", 5, quick=1),
    Option("--json", action="store_true"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    """Print the speed of both ways, and their ratio."""
    options = parse_options(__doc__, OPTIONS, arguments)
    print(calibration())
    with local_cluster(options.brokers) as cluster, running_console(cluster.endpoints) as console:
        report(uvloop.run(run(cluster.endpoints, console, options)), as_json=options.json)


if __name__ == "__main__":
    main()
