"""The load: a steady stream of records, and a group that acknowledges them.

Modest on purpose: what is looked for grows with time, not with speed.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Iterator

import holdfast
from holdfast.chaos.soak.activity import PATIENCE_S, connect
from holdfast.chaos.soak.ledger import Ledger
from holdfast.common.tasks import cancel

TOPIC = "soak"
GROUP = "soakers"
PARTITIONS = 4
#: Each partition keeps this much, or this long. At the default rate, both limits remove records.
RETENTION_BYTES = 30_000_000
RETENTION_MS = 240_000
_TICK_S = 0.5
_NUMBER_BYTES = 8
#: Each range of sizes has this share of the records. Records of one size would fit each other's freed pages
#: and freed memory, and so hide fragmentation.
_SHARES = {(50, 400): 0.7, (1_000, 8_000): 0.27, (16_000, 64_000): 0.028, (100_000, 900_000): 0.002}
_PADDING = random.Random(0).randbytes(max(largest for _, largest in _SHARES))


def mixed_sizes(bytes_per_tick: float, rng: random.Random) -> Iterator[list[int]]:
    """Yield the sizes of each tick's records. After a large record, the next ticks have fewer bytes."""
    owed = 0.0
    while True:
        owed += bytes_per_tick
        sizes = []
        while owed > 0:
            (limits,) = rng.choices(list(_SHARES), list(_SHARES.values()))
            sizes.append(rng.randint(*limits))
            owed -= sizes[-1]
        yield sizes


class Load:
    """Publishes ``bytes_per_s`` and consumes them; the ledger compares."""

    def __init__(self, endpoints: list[str], bytes_per_s: float) -> None:
        self.ledger = Ledger()
        self.published = 0
        self.unknown = 0
        #: The longest time from a publish to its acknowledgement, in seconds.
        self.slowest_publish = 0.0
        self._endpoints = endpoints
        self._sizes = mixed_sizes(bytes_per_s * _TICK_S, random.Random(0))
        self._waiting: set[asyncio.Future[holdfast.Ack]] = set()
        self._next = 0

    async def run(self, stop: asyncio.Event) -> None:
        """Until ``stop``, then until everything published has been delivered."""
        async with connect(self._endpoints) as bus:
            await bus.create_topic(
                TOPIC, partitions=PARTITIONS, retention_bytes=RETENTION_BYTES, retention_ms=RETENTION_MS
            )
            members = [asyncio.create_task(self._consume(bus)) for _ in range(2)]
            try:
                await self._publish(bus, stop, members)
                await self._settle(members)
            finally:
                await cancel(members)

    def offer(self, bus: holdfast.Client, size: int) -> None:
        """Hand one numbered record over."""
        number, self._next = self._next, self._next + 1
        future = bus.publish(TOPIC, number.to_bytes(_NUMBER_BYTES, "big") + _PADDING[_NUMBER_BYTES:size])
        self._waiting.add(future)
        future.add_done_callback(self._ended(number))

    def _ended(self, number: int) -> Callable[[asyncio.Future[holdfast.Ack]], None]:
        began = time.monotonic()

        def ended(future: asyncio.Future[holdfast.Ack]) -> None:
            self._waiting.discard(future)
            if future.cancelled() or future.exception() is not None:
                self.unknown += 1
                self.ledger.note_unknown(number)
                return
            ack = future.result()
            self.slowest_publish = max(self.slowest_publish, time.monotonic() - began)
            self.published += 1
            self.ledger.note_ack(number, ack.partition, ack.offset)

        return ended

    async def _publish(
        self, bus: holdfast.Client, stop: asyncio.Event, members: list[asyncio.Task[None]]
    ) -> None:
        due = time.monotonic()
        while not stop.is_set():
            for task in members:
                if task.done():
                    task.result()  # a consumer that failed ends the run, with its reason
            for size in next(self._sizes):
                self.offer(bus, size)
            await bus.drain()
            # Late ticks are not made up for in a burst: the rate stays modest after a pause.
            due = max(due + _TICK_S, time.monotonic())
            await asyncio.sleep(due - time.monotonic())
        if self._waiting:
            await asyncio.wait(set(self._waiting))

    async def _consume(self, bus: holdfast.Client) -> None:
        async with bus.subscribe(TOPIC, GROUP, max_in_flight=4000, give_up_after=None) as subscription:
            async for record in subscription:
                number = int.from_bytes(record.value[:_NUMBER_BYTES], "big")
                self.ledger.note_delivery(number, record.partition, record.offset)
                record.ack()

    async def _settle(self, members: list[asyncio.Task[None]], timeout: float = PATIENCE_S) -> None:
        deadline = time.monotonic() + timeout
        while self.ledger.lost and time.monotonic() < deadline:
            for task in members:
                if task.done():
                    task.result()
            await asyncio.sleep(0.1)
        # A duplicate would come behind the records that were waited for.
        await asyncio.sleep(0.5)
