"""``python -m benchmarks filters``: how fast a group passes records of which its filter accepts 1 %.

Three local brokers, one topic of three partitions with JSON records of 1 KiB. One member of each group
acknowledges all that it is sent. Each speed counts all records of the topic, and is compared with that of a
group without a filter in the same run. With ``--nats``, three NATS servers then get the same records, with
the region in the subject, and a consumer filters by subject.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from statistics import median

import uvloop

import holdfast
from benchmarks.harness import local_cluster
from benchmarks.options import BROKERS, Option, parse_options
from holdfast import GroupDefinition
from holdfast.chaos.processes import LocalCluster
from holdfast.client.model.groups import Ordering

TOPIC = "orders"
EVERY = 100
ROUNDS = 3
FILTERS = {"no filter": None, "header": "headers.region == 'eu'", "JSON field": "json.region == 'eu'"}
ORDERINGS: tuple[Ordering, ...] = ("partition", "key")
VALUES = {region: json.dumps({"region": region, "note": "x" * 990}).encode() for region in ("eu", "us")}


def region_of(number: int) -> str:
    """Return the region of a record, so that every hundredth record matches."""
    return "us" if number % EVERY else "eu"


def matches(records: int) -> int:
    """Return how many of the first records match."""
    return -(-records // EVERY)


def report(title: str, seconds: dict[str, list[float]], records: int) -> None:
    """Print the speed with each filter, and its ratio to the speed without a filter."""
    for name, times in seconds.items():
        ratio = median(seconds["no filter"]) / median(times)
        print(f"{title:<13} {name:<11} {records / median(times):11,.0f} records/s  {ratio:6.2f}")


async def publish(bus: holdfast.Client, records: int) -> None:
    """Publish records of which every hundredth matches."""
    for first in range(0, records, 5_000):
        numbers = range(first, min(first + 5_000, records))
        regions = map(region_of, numbers)
        await asyncio.gather(
            *(
                bus.publish(TOPIC, VALUES[region], key=str(number), headers={"region": region})
                for number, region in zip(numbers, regions, strict=True)
            )
        )


async def consume(bus: holdfast.Client, group: str, definition: GroupDefinition, wanted: int) -> float:
    """Return the seconds that a new group takes to receive and settle so many records."""
    await bus.create_group(group, definition)
    began = time.perf_counter()
    async with bus.join(group, definition, max_in_flight=1_000) as member:
        while wanted > 0:
            for record in await member.take(1_000):
                member.ack(record)
                wanted -= 1
        await member.settled()
        return time.perf_counter() - began


async def measure(cluster: LocalCluster, records: int) -> None:
    """Print a line for each ordering and filter."""
    async with holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic(TOPIC, partitions=3)
        await publish(bus, records)
        for ordering in ORDERINGS:
            seconds: dict[str, list[float]] = {name: [] for name in FILTERS}
            for turn in range(ROUNDS):
                for number, (name, where) in enumerate(FILTERS.items()):
                    definition = GroupDefinition(topics=[TOPIC], ordering=ordering, where=where)
                    wanted = records if where is None else matches(records)
                    group = f"{ordering}-{turn}-{number}"
                    seconds[name].append(await consume(bus, group, definition, wanted))
            report(f"by {ordering}", seconds, records)


async def measure_nats(records: int) -> None:
    """Print a line for a NATS consumer of all subjects, and one for a consumer of the matching subject."""
    # Only this comparison needs NATS's clients.
    from benchmarks.peers.nats import FsyncCluster  # noqa: PLC0415
    from benchmarks.peers.nats_subjects import SubjectClient  # noqa: PLC0415

    async with FsyncCluster.temporary() as cluster, AsyncExitStack() as stack:
        client = SubjectClient(cluster.addresses())
        stack.push_async_callback(client.close)
        await client.connect()
        await client.create(TOPIC)
        await client.publish_regions(TOPIC, map(region_of, range(records)), VALUES)
        seconds: dict[str, list[float]] = {"no filter": [], "subject": []}
        for turn in range(ROUNDS):
            seconds["no filter"].append(await client.time_consumer(TOPIC, f"all-{turn}", "*", records))
            seconds["subject"].append(await client.time_consumer(TOPIC, f"eu-{turn}", "eu", matches(records)))
        report("NATS", seconds, records)


OPTIONS = (
    BROKERS,
    Option("--records", 300_000, quick=300, help="records in the topic"),
    Option("--nats", action="store_true", help="also measure a subject filter of NATS JetStream"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    with local_cluster(options.brokers) as cluster:
        uvloop.run(measure(cluster, options.records))
    if options.nats:
        uvloop.run(measure_nats(options.records))


if __name__ == "__main__":
    main()
