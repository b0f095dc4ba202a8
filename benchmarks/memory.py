"""``python -m benchmarks memory``: what a broker's memory grows to when clients send more than it can store.

One broker, and clients that each have a connection of their own and many publishes under way. The most memory
that the broker has for itself (RssAnon) is printed, beside what its settings allow.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from typing import Any

import grpc
import uvloop

import holdfast
from benchmarks.harness import local_cluster
from benchmarks.options import Option, parse_options
from holdfast.chaos.processes import LocalCluster
from holdfast.rpc.settings import MIB, load
from holdfast.v1 import bus_pb2, records_pb2

PUBLISH = "/holdfast.v1.EventBus/Publish"
PUBLISH_STREAM = "/holdfast.v1.EventBus/PublishStream"
TOPIC = "load"
#: A connection for each, of as many as a process makes to one address otherwise.
OWN_CONNECTION = (("grpc.use_local_subchannel_pool", 1),)


class Load:
    """Publishes of one size by many clients; ``stored`` counts those that were acknowledged."""

    def __init__(self, address: str, clients: int, size: int, under_way: int) -> None:
        self._address = address
        self._size = size
        self._under_way = under_way
        self.stored = 0
        self.refused = 0
        self._connecting = asyncio.Semaphore(8)
        self._all_connected = asyncio.Barrier(clients)

    async def unary(self) -> None:
        """One client whose publishes are calls of their own."""
        async with grpc.aio.insecure_channel(self._address, options=OWN_CONNECTION) as channel:
            call: Any = channel.unary_unary(PUBLISH)
            request = self._request(0)

            async def one() -> None:
                while True:
                    try:
                        await call(request, timeout=30)
                        self.stored += 1
                    except grpc.aio.AioRpcError:
                        self.refused += 1
                        await asyncio.sleep(0.05)

            await asyncio.gather(*(one() for _ in range(self._under_way)))

    async def stream(self) -> None:
        """One client whose publishes are messages of one stream."""
        room = asyncio.Semaphore(self._under_way)

        async def requests() -> AsyncIterator[bytes]:
            for number in itertools.count(1):
                await room.acquire()
                yield self._request(number)

        async with grpc.aio.insecure_channel(self._address, options=OWN_CONNECTION) as channel:
            call: Any = channel.stream_stream(
                PUBLISH_STREAM, response_deserializer=bus_pb2.PublishStreamResponse.FromString
            )
            async for response in call(requests()):
                for result in response.results:
                    self.stored += not result.HasField("error")
                    self.refused += result.HasField("error")
                    room.release()

    async def library(self) -> None:
        """One client of the Python library, which sends several records in a request."""
        value = os.urandom(self._size)
        async with AsyncExitStack() as stack:
            async with self._connecting:
                bus = await stack.enter_async_context(holdfast.connect(self._address))
            await self._all_connected.wait()

            async def one() -> None:
                while True:
                    try:
                        await bus.publish(TOPIC, value)
                        self.stored += 1
                    except holdfast.HoldfastError:
                        self.refused += 1
                        await asyncio.sleep(0.05)

            await asyncio.gather(*(one() for _ in range(self._under_way)))

    def _request(self, number: int) -> bytes:
        record = records_pb2.Record(value=bytes(self._size))
        return bus_pb2.PublishRequest(topic=TOPIC, records=[record], request_id=number).SerializeToString()


async def measure(cluster: LocalCluster, options: argparse.Namespace) -> int:
    """The most memory of any broker, in bytes."""
    leader = cluster.brokers[cluster.wait_leader()]
    async with holdfast.connect(leader.endpoint) as bus:
        await bus.create_topic(TOPIC, partitions=4)
    load = Load(leader.endpoint, options.clients, options.size, options.under_way)
    idle = max(broker.rss_anon_bytes() for broker in cluster.brokers.values())
    most = 0
    async with AsyncExitStack() as stack:
        client = getattr(load, options.kind)
        tasks = [asyncio.create_task(client()) for _ in range(options.clients)]
        stack.callback(lambda: [task.cancel() for task in tasks])
        began = time.monotonic()
        while time.monotonic() - began < options.seconds:
            await asyncio.sleep(0.1)
            most = max(most, *(broker.rss_anon_bytes() for broker in cluster.brokers.values()))
            ended = next((task for task in tasks if task.done()), None)
            if ended is not None:
                ended.result()
        rate = load.stored * options.size / options.seconds / 1e6
    under_way = (
        f"{options.clients} clients with {options.under_way} publishes of {options.size:,} bytes in flight"
    )
    print(
        f"{options.kind}: {under_way}: {most / MIB:.0f} MiB at most, {idle / MIB:.0f} MiB before; "
        f"{rate:.1f} MB/s stored, {load.refused:,} refused",
        flush=True,
    )
    await asyncio.gather(*tasks, return_exceptions=True)
    return most


OPTIONS = (
    Option("--kind", "stream", choices=("unary", "stream", "library")),
    Option("--clients", 200, quick=2),
    Option("--under-way", 100, quick=2, help="publishes of each client"),
    Option("--size", 16_384, help="bytes of a record"),
    Option("--seconds", 15.0, quick=0.3),
    Option("--brokers", 1),
)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse_options(__doc__, OPTIONS, arguments)
    limits = load(env=os.environ).limits
    print(f"limits.max_inflight_bytes is {limits.max_inflight_bytes / MIB:.0f} MiB", file=sys.stderr)
    settings = {name: value for name, value in os.environ.items() if name.startswith("HOLDFAST_")}
    with local_cluster(options.brokers, settings=settings) as cluster:
        uvloop.run(measure(cluster, options))
    return 0


if __name__ == "__main__":
    sys.exit(main())
