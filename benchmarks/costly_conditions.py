"""``python -m benchmarks costly-conditions``: how much longer a publish waits beside the worst conditions.

One local broker judges records by a condition of the maximum length, for groups or for routes. Meanwhile a
client publishes to another topic, one record at a time. Each line has the median and the longest wait, less
the median on the idle broker. The last column is the most processor time that the broker used during one
publish, which depends less on what else the machine does.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from statistics import median

import uvloop

import holdfast
from benchmarks.harness import local_cluster
from benchmarks.options import Option, parse_options
from benchmarks.usage import processor_seconds
from holdfast.chaos.processes import LocalCluster
from holdfast.conditions.parser import MAX_LENGTH


def list_of(item: bytes, size: int) -> bytes:
    """Return a JSON list of about this many bytes."""
    return b"[" + b",".join([item] * (size // (len(item) + 1))) + b"]"


#: Each case has a term that the condition repeats, a value, and a number of records. No record matches.
CASES = {
    "small lists": ("1 in json", list_of(b"0", 700), 2_000),
    "slowest steps": ("json!=json", list_of(b"{}", 1_000_000), 20),
    "slowest search": ("json.contains('aabaa')", b'"' + b"a" * 1_000_000 + b'"', 20),
    "slowest JSON": ("json==1", list_of(b"[[[[[[[[]]]]]]]]", 1_000_000), 40),
}


async def publish_for(bus: holdfast.Client, pid: int, seconds: float) -> tuple[list[float], float]:
    """Return the wait of each publish, and the broker's most processor time during one, in milliseconds."""
    waits, most, end = [], 0.0, time.perf_counter() + seconds
    while (began := time.perf_counter()) < end or not waits:
        before = processor_seconds(pid)
        await bus.publish("other", b"x")
        waits.append((time.perf_counter() - began) * 1e3)
        most = max(most, (processor_seconds(pid) - before) * 1e3)
    return waits, most


async def start_reader(bus: holdfast.Client, stack: AsyncExitStack, kind: str, name: str, where: str) -> None:
    """Start a route, or a group with one member, until the stack closes."""
    if kind == "routes":
        await bus.set_route(name, "costly", to="copies", where=where, start="earliest")
        stack.push_async_callback(bus.delete_route, name)
    else:
        definition = holdfast.GroupDefinition(topics=["costly"], where=where)
        await bus.create_group(name, definition)
        await stack.enter_async_context(bus.join(name, definition))


async def measure(cluster: LocalCluster, case: str, many: int, seconds: float) -> None:
    """Print a line for one group, for many groups and for many routes."""
    term, value, records = CASES[case]
    where = "||".join([term] * (MAX_LENGTH // (len(term) + 2)))
    pid = cluster.brokers[cluster.wait_leader()].pid
    async with holdfast.connect(cluster.endpoints) as bus:
        for topic in ("costly", "copies", "other"):
            await bus.create_topic(topic, partitions=1)
        await bus.publish_many("costly", [value] * records)
        idle = median((await publish_for(bus, pid, seconds / 3))[0])
        for kind, count in (("group", 1), ("groups", many), ("routes", many)):
            async with AsyncExitStack() as stack:
                await asyncio.gather(
                    *(start_reader(bus, stack, kind, f"{kind}-{n}", where) for n in range(count))
                )
                waits, most = await publish_for(bus, pid, seconds)
            print(
                f"{case:15}{count:4} {kind:7} median {median(waits) - idle:+5.0f} ms, "
                f"longest {max(waits) - idle:+5.0f} ms, processor {most:4.0f} ms"
            )


OPTIONS = (
    Option("--many", 20, quick=2, help="groups or routes at once"),
    Option("--seconds", 3.0, quick=0.1, help="of publishing for each line"),
    Option("--only", action="append", choices=CASES, help="run these cases only"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure each case on a new broker."""
    options = parse_options(__doc__, OPTIONS, arguments)
    for case in options.only or CASES:
        with local_cluster(1) as cluster:
            uvloop.run(measure(cluster, case, options.many, options.seconds))


if __name__ == "__main__":
    main()
