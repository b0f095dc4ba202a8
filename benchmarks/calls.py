"""Measures each call that an application makes for each event: ``python -m benchmarks calls``.

Each call runs in three ways. `alone` makes one call after another. `burst` starts ``--calls`` at once with
``asyncio.gather``. `threads` makes them from ``--threads`` threads of one synchronous client. `alone` and
`threads` end early after ``--seconds``.

Each line shows the calls that succeeded in a second, the log entries for 1,000 calls, and the processor time
for one call in the client and in all brokers together. The exit status is 1 if any call failed.
"""

from __future__ import annotations

import argparse
import asyncio
import sqlite3
import tempfile
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing
from typing import Any

import uvloop

import holdfast
from benchmarks.harness import Stopwatch, calibration, local_cluster, pids_of
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import processor_seconds
from holdfast.chaos.processes import LocalCluster
from holdfast.errors import HoldfastError
from holdfast.outbox import Relay, SqliteOutbox

_VALUE = b'{"order": 1, "note": "%s"}' % (b"x" * 76)
_SCHEMA = {"type": "object", "properties": {"order": {"type": "integer"}}, "required": ["order"]}
_REPLAYED = 10
_WAYS = ("alone", "burst", "threads")


class Publish:
    """Publishes a record. The other calls override what differs; each has a topic of its own."""

    def __init__(self, bus: holdfast.Client, topic: str) -> None:
        self.bus, self.topic = bus, topic

    @asynccontextmanager
    async def prepared(self, calls: int) -> AsyncIterator[None]:
        """Provide what so many calls need, outside the measured time."""
        yield

    def call(self, bus: Any, number: int) -> Any:
        """Make the call with either kind of client."""
        return bus.publish(self.topic, _VALUE, key=number)

    async def call_async(self, number: int) -> None:
        """Make the call with the asynchronous client."""
        await self.call(self.bus, number)

    async def finish(self, calls: int) -> None:
        """Wait for the work that so many calls have left in the background."""

    async def effects(self, prepared: int) -> int:
        """Count the calls that have taken effect."""
        return len([record async for record in self.bus.replay(self.topic)])


class Keyed(Publish):
    """Publishes a record with an idempotency key."""

    def call(self, bus: Any, number: int) -> Any:
        return bus.publish(self.topic, _VALUE, key=number, idempotency_key=number)


class Schema(Publish):
    """Publishes a record to a topic with a schema."""

    @asynccontextmanager
    async def prepared(self, calls: int) -> AsyncIterator[None]:
        await self.bus.set_schema(self.topic, _SCHEMA)
        yield


class Delay(Publish):
    """Delays a record under a name."""

    def call(self, bus: Any, number: int) -> Any:
        return bus.publish_later(self.topic, _VALUE, key=number, delay="1h", name=str(number))

    async def effects(self, prepared: int) -> int:
        return len(await self.bus.delayed(self.topic))


class Cancel(Delay):
    """Cancels a delayed record."""

    @asynccontextmanager
    async def prepared(self, calls: int) -> AsyncIterator[None]:
        for first in range(0, calls, 1_000):
            async with self.bus.transaction() as transaction:
                for number in range(first, min(first + 1_000, calls)):
                    transaction.publish_later(self.topic, _VALUE, delay="1h", name=str(number))
        yield

    def call(self, bus: Any, number: int) -> Any:
        return bus.cancel_delayed(self.topic, str(number))

    async def effects(self, prepared: int) -> int:
        return prepared - await super().effects(prepared)


class Transact(Publish):
    """Publishes two records in a transaction."""

    def fill(self, transaction: Any, number: int) -> None:
        """Add the records to either kind of transaction."""
        for _ in range(2):
            transaction.publish(self.topic, _VALUE, key=number)

    def call(self, bus: Any, number: int) -> None:
        with bus.transaction() as transaction:
            self.fill(transaction, number)

    async def call_async(self, number: int) -> None:
        async with self.bus.transaction() as transaction:
            self.fill(transaction, number)

    async def effects(self, prepared: int) -> int:
        return await super().effects(prepared) // 2


class KeyedTransact(Transact):
    """Publishes two records with idempotency keys in a transaction."""

    def fill(self, transaction: Any, number: int) -> None:
        for each in range(2):
            transaction.publish(self.topic, _VALUE, key=number, idempotency_key=f"{number}-{each}")


class Receive(Publish):
    """Receives one record of a group, and acknowledges it."""

    @asynccontextmanager
    async def prepared(self, calls: int) -> AsyncIterator[None]:
        await self.bus.publish_many(self.topic, [_VALUE] * calls, range(calls))
        await self.bus.put_group(self.topic, holdfast.GroupDefinition(topics=[self.topic], ordering="none"))
        yield

    def call(self, bus: Any, number: int) -> None:
        bus.settle([each.token for each in bus.receive(self.topic, wait=20)])

    async def call_async(self, number: int) -> None:
        await self.bus.settle([each.token for each in await self.bus.receive(self.topic, wait=20)])

    async def effects(self, prepared: int) -> int:
        return prepared - sum(each.records for each in await self.bus.lag(self.topic, linearizable=True))


class Outbox(Publish):
    """Commits a row to an outbox in SQLite, without fsync. The time ends when a relay has published all."""

    @asynccontextmanager
    async def prepared(self, calls: int) -> AsyncIterator[None]:
        def connect() -> sqlite3.Connection:
            connection = sqlite3.connect(f"{folder}/outbox.db", timeout=60, check_same_thread=False)
            connection.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF")
            return connection

        with tempfile.TemporaryDirectory() as folder, closing(connect()) as self._database:
            self._outbox, self._lock = SqliteOutbox(), threading.Lock()
            self._outbox.create(self._database)
            self._relay = Relay(self.bus, self._outbox, connect, poll=0.01)
            running = asyncio.create_task(self._relay.run())
            yield
            self._relay.stop()
            await running

    def call(self, bus: Any, number: int) -> None:
        with self._lock, self._database:
            self._outbox.put(self._database, self.topic, _VALUE, key=number)

    async def call_async(self, number: int) -> None:
        self.call(self.bus, number)
        await asyncio.sleep(0)

    async def finish(self, calls: int) -> None:
        async with asyncio.timeout(60):
            while self._relay.published < calls:
                await asyncio.sleep(0.001)


class Replay(Publish):
    """Opens a replay of ten records, and reads it to its end."""

    @asynccontextmanager
    async def prepared(self, calls: int) -> AsyncIterator[None]:
        await self.bus.publish_many(self.topic, [_VALUE] * _REPLAYED, range(_REPLAYED))
        self._lengths: list[int] = []
        yield

    def call(self, bus: Any, number: int) -> None:
        self._lengths.append(len(list(bus.replay(self.topic))))

    async def call_async(self, number: int) -> None:
        self._lengths.append(len([record async for record in self.bus.replay(self.topic)]))

    async def effects(self, prepared: int) -> int:
        return self._lengths.count(_REPLAYED)


CALLS = {
    "publish": Publish,
    "keyed": Keyed,
    "schema": Schema,
    "delay": Delay,
    "cancel": Cancel,
    "transaction": Transact,
    "keyed-transaction": KeyedTransact,
    "receive": Receive,
    "outbox": Outbox,
    "replay": Replay,
}


async def drive(
    call: Publish, way: str, blocking: holdfast.SyncClient, options: argparse.Namespace
) -> list[str]:
    """Make the calls in one way, and return the outcome of each: its error's name, or an empty text."""
    outcomes: list[str] = []
    numbers, watch = iter(range(options.calls)), Stopwatch()

    def until_time_is_over() -> Iterator[int]:
        while watch.seconds < options.seconds and (number := next(numbers, None)) is not None:
            yield number

    async def call_async(number: int) -> None:
        try:
            await call.call_async(number)
            outcomes.append("")
        except HoldfastError as error:
            outcomes.append(type(error).__name__)

    def call_in_thread() -> None:
        for number in until_time_is_over():
            try:
                call.call(blocking, number)
                outcomes.append("")
            except HoldfastError as error:
                outcomes.append(type(error).__name__)

    if way == "alone":
        for number in until_time_is_over():
            await call_async(number)
    elif way == "burst":
        await asyncio.gather(*map(call_async, numbers))
    else:
        with ThreadPoolExecutor(options.threads) as pool:
            threads = [pool.submit(call_in_thread) for _ in range(options.threads)]
            await asyncio.gather(*map(asyncio.wrap_future, threads))
    await call.finish(outcomes.count(""))
    return outcomes


async def measure(
    call: Publish, way: str, blocking: holdfast.SyncClient, pids: Sequence[int], options: argparse.Namespace
) -> bool:
    """Print the line of one call and way, and tell whether all calls succeeded."""

    async def counters() -> tuple[int, float, float]:
        status = await call.bus.status(timeout=60)
        return status.commit_index, time.process_time(), sum(map(processor_seconds, pids))

    await call.bus.create_topic(call.topic, partitions=3, idempotency_ttl_ms=600_000)
    async with call.prepared(options.calls):
        before, watch = await counters(), Stopwatch()
        outcomes = Counter(await drive(call, way, blocking, options))
        seconds, after = watch.seconds, await counters()
        entries, client, brokers = [
            (new - old) / outcomes.total() for old, new in zip(before, after, strict=True)
        ]
        succeeded = outcomes.pop("", 0)
        failures = "".join(f"  {count:,} {name}" for name, count in outcomes.items())
        if not failures and (effects := await call.effects(options.calls)) != succeeded:
            failures = f"  {effects:,} of {succeeded:,} calls took effect"
    print(
        f"{call.topic:<26}{succeeded / seconds:>9,.0f}{entries * 1e3:>15,.0f}"
        f"{client * 1e6:>11,.0f}{brokers * 1e6:>12,.0f}{failures}",
        flush=True,
    )
    return not failures


async def measure_all(
    cluster: LocalCluster, blocking: holdfast.SyncClient, options: argparse.Namespace
) -> bool:
    """Print the table, and tell whether all calls succeeded."""
    async with holdfast.connect(cluster.endpoints) as bus:
        # Both clients find the leader and open their connections before the first measurement.
        await bus.create_topic("warm-up")
        await bus.publish("warm-up", _VALUE)
        await asyncio.to_thread(blocking.publish, "warm-up", _VALUE)
        print(f"{'call':<26}{'calls/s':>9}{'entries/1,000':>15}{'client µs':>11}{'brokers µs':>12}")
        results = [
            await measure(CALLS[name](bus, f"{name}.{way}"), way, blocking, pids_of(cluster), options)
            for name in options.only
            for way in options.ways
        ]
    return all(results)


OPTIONS = (
    BROKERS,
    Option("--calls", 1_000, quick=20, help="calls for each line"),
    Option("--threads", 16, quick=2),
    Option("--seconds", 3.0),
    Option("--only", list(CALLS), nargs="+", choices=CALLS, help="the calls to measure"),
    Option("--ways", _WAYS, nargs="+", choices=_WAYS),
)


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the arguments, and measure on a temporary cluster."""
    options = parse_options(__doc__, OPTIONS, arguments)
    print(calibration())
    with local_cluster(options.brokers) as cluster, holdfast.connect_sync(cluster.endpoints) as blocking:
        return int(not uvloop.run(measure_all(cluster, blocking, options)))


if __name__ == "__main__":
    raise SystemExit(main())
