"""Defines the activities of applications: handlers, routes, timers, compaction and short-lived clients."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import holdfast
from holdfast.chaos.drills.routing import read_all
from holdfast.chaos.soak.activity import Activity, WrongResultError, index_of, require_same, round_of

MEANT_TO_FAIL = "this record is meant to fail"
_RETRY = holdfast.Retry(initial=0.1, maximum=1.0)


def _fail_sometimes(record: holdfast.Record) -> None:
    if index_of(record.value) % 7 == 3 and record.attempt == 1:
        raise ConnectionError("this attempt is meant to fail")


class KeyedHandler(Activity):
    """Handles records by key. Half of them share a key, some fail once, and one becomes a dead letter."""

    name = "keyed"
    _REJECTED = 12

    async def prepare(self) -> None:
        self._handled: list[bytes] = []
        await self.create("keyed", partitions=2)
        await self.bus.create_topic("keyed.dead", partitions=1, retention_bytes=4096, if_not_exists=True)
        self.bus.subscriber(
            "keyed", group="keyed", ordering="key", concurrency=8, retry=_RETRY, dead_letter="keyed.dead"
        )(self._handle)

    async def _handle(self, record: holdfast.Record) -> None:
        _fail_sometimes(record)
        if index_of(record.value) == self._REJECTED:
            raise holdfast.RejectRecord(MEANT_TO_FAIL)
        # Delivery is at least once, so only the first success counts.
        if round_of(record.value) == self.rounds and record.value not in self._handled:
            self._handled.append(record.value)

    async def round(self) -> None:
        self._handled.clear()
        values = self.values(40)
        keys = [value.strip() if index_of(value) % 2 else b"busy" for value in values]
        await self.bus.publish_many("keyed", values, keys=keys)
        await self.expect("keyed.dead", [values.pop(self._REJECTED)])
        while any(partition.records for partition in await self.bus.lag("keyed", linearizable=True)):
            await self.wait()
        require_same("the handled records", sorted(self._handled), values)
        busy = [value for value in self._handled if index_of(value) % 2 == 0]
        require_same("the busy key", busy, sorted(busy))


class ExactlyOnce(Activity):
    """Copies records in transactions. Some attempts fail after they have published their copy."""

    name = "once"

    async def prepare(self) -> None:
        await self.create("once", partitions=2)
        await self.create("once.out")
        self.bus.subscriber("once", group="once", semantics="exactly_once", retry=_RETRY)(self._handle)

    async def _handle(self, record: holdfast.Record, transaction: holdfast.Transaction) -> None:
        transaction.publish("once.out", record.value)
        _fail_sometimes(record)

    async def round(self) -> None:
        values = self.values(15)
        await self.bus.publish_many("once", values, keys=[str(self.rounds)] * len(values))
        await self.expect("once.out", values)


class Routes(Activity):
    """Lets a route copy every second record."""

    name = "routes"

    async def prepare(self) -> None:
        await self.create("routes", partitions=2)
        await self.create("routes.out")
        await self.bus.set_route("wanted", "routes", to="routes.out", where="key == 'wanted'")

    async def round(self) -> None:
        values = self.values(40)
        await self.bus.publish_many("routes", values, keys=["wanted", "other"] * 20)
        await self.expect("routes.out", values[::2])


class Timers(Activity):
    """Delays records, cancels one, and lets a schedule tick."""

    name = "timers"
    _TICK_S = 2

    async def prepare(self) -> None:
        await self.create("timers")
        await self.create("ticks")
        await self.bus.set_schedule("ticks", "ticks", bytes(1000), every=self._TICK_S, missed="all")

    async def round(self) -> None:
        values = self.values(20)
        async with self.bus.transaction() as transaction:
            for value in values:
                transaction.publish_later("timers", value, delay=1 + index_of(value) % 3)
            transaction.publish_later("timers", b"", delay=3600, name=f"cancelled-{self.rounds}")
        await self.bus.cancel_delayed("timers", f"cancelled-{self.rounds}")
        await self.expect("timers", values, ordered=False)
        require_same("the waiting records", [each.value for each in await self.bus.delayed("timers")], [])
        await self._check_ticks()

    async def _check_ticks(self) -> None:
        last = (await self.bus.schedule("ticks")).last_at
        while (await self.bus.schedule("ticks")).last_at == last:
            await self.wait()
        ticks: list[holdfast.Record] = []
        while not ticks:
            # This topic is always at its size limit, so retention can overtake a replay of its oldest ticks.
            with suppress(holdfast.OffsetOutOfRangeError):
                ticks = await read_all(self.bus, "ticks")
        if len({tick.timestamp_us - tick.offset * self._TICK_S * 1_000_000 for tick in ticks}) != 1:
            raise WrongResultError("the schedule has skipped or repeated a tick")


class Compaction(Activity):
    """Rewrites ten keys and deletes a new one, and waits until the leader has compacted them by itself."""

    name = "compaction"

    async def prepare(self) -> None:
        await self.bus.create_topic(
            self.name, partitions=1, compact_after_ms=1000, tombstone_ttl_ms=5000, if_not_exists=True
        )

    async def round(self) -> None:
        values = self.values(40)
        await self.bus.publish_many(self.name, [values[0], b""], keys=[f"deleted-{self.rounds}"] * 2)
        await self.bus.publish_many(self.name, values, keys=[str(index % 10) for index in range(40)])
        while len(kept := [each.value for each in await read_all(self.bus, self.name) if each.value]) > 10:
            await self.wait()
        require_same("the latest values", kept, values[-10:])


class Visits(Activity):
    """Lets a new client use two topics, a route and a group, and deletes them."""

    name = "visits"
    pause_s = 3.0
    #: Names come again after so many rounds. Always new names would take hours to fill the brokers' bounded
    #: caches of definitions and metric labels, which would look like a leak.
    NAMES = 100

    def __init__(self, bus: holdfast.Client, connect: Callable[[], holdfast.Client]) -> None:
        super().__init__(bus)
        self._connect = connect

    async def round(self) -> None:
        # A failed round may leave its topics behind, so later rounds take other names.
        name = f"visit-{self._last_failed}-{self.rounds % self.NAMES}"
        copies, values = f"{name}.copies", self.values(10)
        definition = holdfast.GroupDefinition(topics=[copies], start="earliest", ordering="key")
        received: set[bytes] = set()
        async with self._connect() as bus:
            await self.create(name, partitions=2)
            await self.create(copies, partitions=2)
            await bus.set_route(name, name, to=copies, where=f"key != '{name}'")
            await bus.publish_many(name, values, keys=[value.strip() for value in values])
            # This topic stays, so only the producer's idle time can remove what the brokers know of it.
            await bus.publish(self.name, values[0] * 5)
            async with bus.join(name, definition, name=name, give_up_after=None) as member:
                async for record in member:
                    received.add(record.value)
                    record.ack()
                    if len(received) == len(values):
                        break
        while (await self.bus.group(name)).members:
            await self.wait()
        await self.bus.delete_group(name)
        await self.bus.delete_route(name)
        await self.bus.delete_topic(name)
        await self.bus.delete_topic(copies)
        require_same(name, sorted(received), values)
