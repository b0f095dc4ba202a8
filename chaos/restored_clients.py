"""Client programs that keep running while their cluster is restored, and their judge.

A restore gives up acknowledged records on purpose, so the usual checker cannot judge such a run. The
simulator and the drill ``restore-under-clients`` run these programs instead.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count

from holdfast.client.client import Client
from holdfast.client.model.types import Ack, Record
from holdfast.client.publishing.transaction import Transaction
from holdfast.errors import HistoryChangedError, HoldfastError

_ORDERS, _INVOICES = "orders", "invoices"
#: All calls and groups come to an end within this time after the last record was published.
_END_SECONDS = 45.0
#: The replay waits this long for a broker, because a promotion can take minutes on a busy machine.
_OUTAGE_SECONDS = 240.0

Program = Callable[[Client], Awaitable[None]]


class RestoredClients:
    """Holds the programs and what they have seen.

    Args:
        slow: the longest time that a reader works on a record. Some records have to outlast the restore.

    Attributes:
        old_cluster_gone: to be set before the restored cluster starts.
    """

    def __init__(self, rng: random.Random, slow: float) -> None:
        self.old_cluster_gone = False
        self.publishers: dict[str, Program] = {
            "streamed": partial(self._publish, keyed=False),
            "keyed": partial(self._publish, keyed=True),
        }
        self.readers: dict[str, Program] = {
            "handler": self._handle,
            "subscriber": self._subscribe,
            "biller": self._bill,
            "replayer": self._replay,
        }
        #: The acks of the records that were published after the old cluster had gone.
        self.acked: dict[bytes, Ack] = {}
        self._rng = rng
        self._slow = slow
        self._numbers = count()
        self._publishing = True
        self._in_flight = 0
        self._handled: defaultdict[str, set[bytes]] = defaultdict(set)
        self._changes: dict[str, int] = {}
        self._replay_failed = False
        self._failures: list[str] = []

    @property
    def at_work(self) -> bool:
        """Tell whether every reader has seen a record."""
        return all(self._handled[name] for name in self.readers)

    @property
    def have_moved(self) -> bool:
        """Tell whether every program has met the new history."""
        return all(self._changes.values())

    async def create_topics(self, bus: Client) -> None:
        """Create the topics, before any program starts."""
        await bus.create_topic(_ORDERS, partitions=2, idempotency_ttl_ms=600_000)
        await bus.create_topic(_INVOICES)

    async def run(self, name: str, bus: Client) -> None:
        """Run one program with a client that is not started yet, until it is cancelled."""
        try:
            async with bus:
                counting = asyncio.create_task(self._count_changes(name, bus))
                try:
                    await (self.publishers | self.readers)[name](bus)
                    await counting
                finally:
                    counting.cancel()
        except HoldfastError as error:
            self._failures.append(f"{name} ended: {error!r}")

    async def _count_changes(self, name: str, bus: Client) -> None:
        """Copy the client's count for the judge, which may run on another event loop."""
        while True:
            self._changes[name] = bus.health().history_changes
            await asyncio.sleep(0.2)

    async def judge(self, bus: Client) -> list[tuple[str, str]]:
        """Stop the publishers, wait for the readers, and return the broken promises with their details."""
        self._publishing = False
        deadline = asyncio.get_running_loop().time() + _END_SECONDS
        pause = 0.5
        while True:
            await asyncio.sleep(pause)
            pause *= 1.5
            if not self._in_flight:
                broken = await self._compare(bus)
                if not broken or self._failures or asyncio.get_running_loop().time() > deadline:
                    return broken

    async def _compare(self, bus: Client) -> list[tuple[str, str]]:
        orders = [record async for record in bus.replay(_ORDERS, linearizable=True)]
        invoices = Counter([record.value async for record in bus.replay(_INVOICES, linearizable=True)])
        stored = Counter(record.value for record in orders)
        places = {record.value: (record.partition, record.offset) for record in orders}
        broken = [("restore-stops-client", failure) for failure in self._failures]
        for name, changes in self._changes.items():
            if changes != 1:
                broken.append(("restore-stops-client", f"{name} has seen {changes} changes of history"))
        if not self.acked:
            broken.append(("restore-stops-client", "the restored cluster has acknowledged nothing"))
        if lost := [value for value, ack in self.acked.items() if places.get(value) != ack[1:3]]:
            broken.append(("restore-spoils-records", f"acknowledged, and not at their offsets: {lost[:5]}"))
        if twice := [value for value, times in stored.items() if times > 1]:
            broken.append(("restore-spoils-records", f"stored twice: {twice[:5]}"))
        if wrong := list((invoices - stored) + (stored - invoices)):
            broken.append(("restore-spoils-records", f"not billed exactly once: {wrong[:5]}"))
        for name in ("handler", "subscriber"):
            if skipped := sorted(stored.keys() - self._handled[name]):
                broken.append(("restore-skips-records", f"{name} never got {len(skipped)}: {skipped[:5]}"))
        # After a promotion, a replay goes on if it has read no lost record.
        if not self._replay_failed and self._handled["replayer"] != stored.keys():
            broken.append(("restore-skips-records", "the replay did not end with HistoryChangedError"))
        return broken

    # -- the programs ----------------------------------------------------------------

    async def _publish(self, bus: Client, *, keyed: bool) -> None:
        while self._publishing:
            value = b"order-%d" % next(self._numbers)
            self._in_flight += 1
            ack = bus.publish(_ORDERS, value, key=value, idempotency_key=value if keyed else None)
            ack.add_done_callback(partial(self._published, value, self.old_cluster_gone))
            await asyncio.sleep(0.1 * self._rng.random())

    def _published(self, value: bytes, after_restore: bool, ack: asyncio.Future[Ack]) -> None:
        self._in_flight -= 1
        if (error := ack.exception()) is not None:
            self._failures.append(f"the publish of {value!r} failed: {error!r}")
        elif after_restore:
            self.acked[value] = ack.result()

    async def _work(self, name: str, record: Record) -> None:
        slow = not self.old_cluster_gone and self._rng.random() < 0.3
        await asyncio.sleep((self._slow if slow else 0.02) * self._rng.random())
        self._handled[name].add(record.value)

    async def _handle(self, bus: Client) -> None:
        @bus.subscriber(_ORDERS, group="handler", ordering="key", concurrency=32)
        async def handle(record: Record) -> None:
            await self._work("handler", record)

        await bus.run(signals=False)

    async def _subscribe(self, bus: Client) -> None:
        """Keep back some acks until after the restore, when new records have their offsets."""
        kept: list[Record] = []
        async for record in bus.subscribe(_ORDERS, group="subscriber", auto_ack=False, give_up_after=None):
            self._handled["subscriber"].add(record.value)
            restored = bus.health().history_changes
            if not restored and self._rng.random() < 0.3:
                kept.append(record)
                continue
            record.ack()
            while restored and kept:
                kept.pop().ack()

    async def _bill(self, bus: Client) -> None:
        @bus.subscriber(_ORDERS, group="biller", semantics="exactly_once", ordering="key", concurrency=32)
        async def bill(record: Record, transaction: Transaction) -> None:
            await self._work("biller", record)
            transaction.publish(_INVOICES, record.value)

        await bus.run(signals=False)

    async def _replay(self, bus: Client) -> None:
        try:
            async for record in bus.replay(_ORDERS, follow=True, timeout=_OUTAGE_SECONDS):
                if isinstance(record, Record):
                    self._handled["replayer"].add(record.value)
        except HistoryChangedError:
            self._replay_failed = True
