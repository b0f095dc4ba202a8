"""``python -m benchmarks.filters``: how fast a group passes records of which its filter accepts 1 %.

Three local brokers, one topic of three partitions with JSON records of 1 KiB. One member of each group
acknowledges all that it is sent. Each speed counts all records of the topic, and is compared with that of a
group without a filter in the same run.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import tempfile
import time
from pathlib import Path
from statistics import median

import uvloop

import holdfast
from holdfast import GroupDefinition
from holdfast.chaos.processes import LocalCluster
from holdfast.client.model.groups import Ordering

TOPIC = "orders"
EVERY = 100
ROUNDS = 3
FILTERS = {"no filter": None, "header": "headers.region == 'eu'", "JSON field": "json.region == 'eu'"}
ORDERINGS: tuple[Ordering, ...] = ("partition", "key")


async def publish(bus: holdfast.Client, records: int) -> None:
    """Publish records of which every hundredth matches."""
    values = {region: json.dumps({"region": region, "note": "x" * 990}).encode() for region in ("eu", "us")}
    for first in range(0, records, 5_000):
        numbers = range(first, min(first + 5_000, records))
        regions = ["us" if number % EVERY else "eu" for number in numbers]
        await asyncio.gather(
            *(
                bus.publish(TOPIC, values[region], key=str(number), headers={"region": region})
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
                    wanted = records if where is None else -(-records // EVERY)
                    group = f"{ordering}-{turn}-{number}"
                    seconds[name].append(await consume(bus, group, definition, wanted))
            for name, times in seconds.items():
                ratio = median(seconds["no filter"]) / median(times)
                print(f"by {ordering:<10} {name:<11} {records / median(times):9,.0f} records/s  {ratio:5.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--records", type=int, default=300_000, help="records in the topic")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, LocalCluster(Path(directory)) as cluster:
        cluster.wait_leader()
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(measure(cluster, arguments.records))


if __name__ == "__main__":
    main()
