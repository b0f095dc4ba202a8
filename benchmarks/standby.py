"""Measures a standby in a distant site: ``python -m benchmarks standby``.

Both sites run on this machine. A relay before the peer port of each western broker adds the round trip, so
the links within the west are slow too. Clients reach all brokers without delay. Records have 100 bytes.

* Lag: from a record's acknowledgement until a replay on a standby has it, at up to 200 records a second.
* Switch: the longest publish at that pace, while the cluster switches to the west and back.
* Frozen: the standbys get SIGSTOP. Single publishes alternate with those to a cluster that has no standby.
* Promotion: the east is killed. The time covers stopping a standby, ``recover --promote``, starting the
  broker, and a publish by the client that ran before.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, aclosing

import holdfast
from benchmarks.harness import Row, Stopwatch, calibration, local_cluster, report
from benchmarks.options import BROKERS, Option, parse_options
from holdfast.chaos.broker_process import BrokerProcess
from holdfast.chaos.net.relay import Direction, Relay
from holdfast.chaos.processes import LocalCluster
from holdfast.rpc.peer.sockets import split

_TOPIC = "events"
_PACE_SECONDS = 0.005


class Publisher:
    """Publishes numbered records, one at a time."""

    def __init__(self, bus: holdfast.Client) -> None:
        self.bus = bus
        self.count = 0

    async def publish(self) -> float:
        """Publish the next record, and return the seconds until its acknowledgement."""
        watch = Stopwatch()
        await self.bus.publish(_TOPIC, b"%100d" % self.count)
        self.count += 1
        return watch.seconds

    async def check(self) -> None:
        """Check that the topic holds every record once, in order."""
        stored = [int(record.value) async for record in self.bus.replay(_TOPIC, linearizable=True)]
        assert stored == list(range(self.count))


async def add_standby(
    cluster: LocalCluster, bus: holdfast.Client, round_trip: float, stack: AsyncExitStack
) -> BrokerProcess:
    """Add a western broker behind a relay, which ``stack`` closes."""
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    listener.setblocking(False)
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    settings = {"HOLDFAST_PEER_ADVERTISE": address, "HOLDFAST_ZONE": "west"}
    broker = await asyncio.to_thread(cluster.start_waiting, site="west", settings=settings)
    each_way = Direction()
    each_way.delay_s = round_trip / 2
    relay = Relay(listener, split(broker.peer_address), each_way, each_way, random.Random(0))
    relay.start()
    stack.push_async_callback(relay.close)
    await bus.add_broker(broker.node_id, client=broker.client_address, peer=address)
    cluster.admit(broker.node_id)
    return broker


async def catch_up(cluster: LocalCluster) -> None:
    """Wait until every broker has applied all that is committed."""
    statuses = [await asyncio.to_thread(cluster.status, node_id) for node_id in cluster.brokers]
    for node_id in cluster.brokers:
        await asyncio.to_thread(cluster.digest, node_id, max(each.commit_index for each in statuses))


async def lag(publisher: Publisher, standby: BrokerProcess, count: int) -> Row:
    """Measure how long after its acknowledgement a reader of the standby has a record."""

    async def write() -> float:
        await asyncio.sleep(_PACE_SECONDS)
        await publisher.publish()
        return time.perf_counter()

    async def read() -> list[float]:
        return [time.perf_counter() for _ in range(count) if await anext(records) is not None]

    async with (
        holdfast.connect(standby.endpoint, zone="west") as near,
        aclosing(near.replay(_TOPIC, follow=True)) as records,
    ):
        await asyncio.gather(write(), anext(records))  # The first record opens the replay.
        reading = asyncio.create_task(read())
        acked = [await write() for _ in range(count)]
        lags = sorted(1000 * (seen - at) for at, seen in zip(acked, await reading, strict=True))
    return Row("lag, 99th percentile", lags[count * 99 // 100], "ms", (lags[0], lags[-1]))


async def switch(publisher: Publisher, cluster: LocalCluster, rounds: int) -> Row:
    """Measure the longest publish during switches, which end in the east."""
    pauses = []
    for site in ["west", "east"] * rounds:
        await catch_up(cluster)
        switching = asyncio.create_task(publisher.bus.switch_site(site))
        longest = 0.0
        while not switching.done():
            await asyncio.sleep(_PACE_SECONDS)
            longest = max(longest, 1000 * await publisher.publish())
        await switching
        pauses.append(longest)
    return Row("longest pause in a switch", max(pauses), "ms", (min(pauses), max(pauses)))


async def frozen(
    publisher: Publisher, plain: Publisher, west: list[BrokerProcess], count: int, rounds: int
) -> Row:
    """Compare the time of publishes beside frozen standbys with the time in a cluster without any."""
    for broker in west:
        broker.pause()
    ratios = []
    for _ in range(rounds):
        pairs = [(await publisher.publish(), await plain.publish()) for _ in range(count)]
        beside, without = map(sum, zip(*pairs, strict=True))
        ratios.append(beside / without)
    for broker in west:
        broker.resume()
    name = "time of a publish with frozen standbys, to that without"
    return Row.median(name, ratios, "ratio")


async def promotion(publisher: Publisher, east: list[BrokerProcess], standby: BrokerProcess) -> Row:
    """Kill the east, and measure the time from the operator's first step to an acknowledgement."""
    for broker in east:
        broker.kill()
    watch = Stopwatch()
    await asyncio.to_thread(standby.stop)
    arguments = ["recover", standby.env["HOLDFAST_DATA_DIR"], "--promote", "--yes"]
    command = [sys.executable, "-m", "holdfast.cli", *arguments]
    await asyncio.to_thread(subprocess.run, command, check=True, stdout=sys.stderr)
    standby.start()
    await publisher.publish()
    seconds = watch.seconds
    return Row("writable after a promotion", seconds, "s", (seconds, seconds))


async def measure(cluster: LocalCluster, other: LocalCluster, options: argparse.Namespace) -> list[Row]:
    """Give ``cluster`` a standby site, and take the four figures."""
    async with (
        AsyncExitStack() as relays,
        holdfast.connect(cluster.endpoints) as bus,
        holdfast.connect(other.endpoints) as other_bus,
    ):
        await asyncio.gather(bus.create_topic(_TOPIC), other_bus.create_topic(_TOPIC))
        east = list(cluster.brokers.values())
        west = [await add_standby(cluster, bus, options.round_trip_ms / 1000, relays) for _ in east]
        await catch_up(cluster)
        publisher = Publisher(bus)
        rows = [
            await lag(publisher, west[0], options.records),
            await switch(publisher, cluster, options.rounds),
            await frozen(publisher, Publisher(other_bus), west, options.records, options.rounds),
        ]
        await catch_up(cluster)
        rows.append(await promotion(publisher, east, west[0]))
        await publisher.check()
        return rows


OPTIONS = (
    BROKERS,
    Option("--round-trip-ms", 50, help="between the sites"),
    Option("--records", 500, quick=10, help="for the lag, and in each round beside frozen standbys"),
    Option("--rounds", 3, quick=1, help="of switching there and back, and of publishing"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    """Parse the arguments, and print the figures."""
    options = parse_options(__doc__, OPTIONS, arguments)
    with (
        local_cluster(options.brokers, settings={"HOLDFAST_SITE": "east"}) as cluster,
        local_cluster(options.brokers) as other,
    ):
        print(calibration())
        report(asyncio.run(measure(cluster, other, options)))


if __name__ == "__main__":
    main()
