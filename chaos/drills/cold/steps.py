"""Reads and removes old data in each way that the drill judges. Each step also checks its own result."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple

import holdfast
from holdfast.chaos.drills.cold import data
from holdfast.chaos.drills.cold.data import BATCH_BYTES, LOGS, ORDERS, PARTITIONS, PAYMENTS
from holdfast.chaos.drills.cold.options import Options
from holdfast.chaos.drills.cold.verdict import Work
from holdfast.chaos.drills.procedure import STALL_SECONDS, until_none_left
from holdfast.chaos.drills.scene import Scene
from holdfast.errors import UnavailableError
from holdfast.operations.counts import records_in

_RELAYED_ROWS = 5_000
#: A follower misses a quarter of the data, but not so much that it would need a full copy.
_MOST_MISSED_BATCHES = 2_000
#: A removal counts as finished once it has freed this share. The log keeps some of the rest.
_FREED_SHARE = 0.8
#: A full copy reports no progress, so it gets the time of this many bytes a second.
_SLOWEST_COPY = 5_000_000


class Actions:
    """Does the work of one step.

    Args:
        bus: is connected only to the leader, so that the reads hit the broker that serves the live clients.
        follower: the broker that a step may stop.
    """

    def __init__(self, scene: Scene, options: Options, bus: holdfast.Client, follower: str) -> None:
        self._scene, self._options, self._bus, self._follower = scene, options, bus, follower
        self._batches = options.data_bytes // BATCH_BYTES
        self._payments = self._batches // 2
        self._of_first_customer = len(range(0, self._payments, data.CUSTOMERS))
        self._missed = min(self._batches // 4, _MOST_MISSED_BATCHES)

    async def replay_scattered(self) -> Work:
        await self._replay(PAYMENTS, range(PARTITIONS))
        return Work(records=self._payments)

    async def replay_bulk(self) -> Work:
        await self._replay(LOGS, range(PARTITIONS))
        return Work(self._options.data_bytes)

    async def replay_all_at_once(self) -> Work:
        await asyncio.gather(
            *(self._replay(topic, [number]) for topic in (LOGS, PAYMENTS) for number in range(PARTITIONS))
        )
        return Work(self._options.data_bytes, self._payments)

    async def start_group(self) -> Work:
        seen: set[tuple[int, int]] = set()
        async with self._bus.join("new", holdfast.GroupDefinition(topics=[PAYMENTS])) as member:
            records = aiter(member)
            while len(seen) < self._payments:
                record = await asyncio.wait_for(anext(records), STALL_SECONDS)
                seen.add((record.partition, record.offset))
                record.ack()
        return Work(records=self._payments)

    async def search(self) -> Work:
        key = data.customer(0)
        found = await self._bus.find_records(PAYMENTS, key=key, start="earliest", limit=self._payments)
        self._expect("found records", len(found), self._of_first_customer)
        return Work(records=self._payments + len(found))

    async def relay(self) -> Work:
        """Publish rows of which half are repeated."""
        known = self._options.keys
        new = min(_RELAYED_ROWS // 2, known)
        await data.publish_orders(self._bus, range(known - new, known + new))
        self._expect("orders", records_in(await self._bus.topic(ORDERS)), known + new)
        return Work(keys=2 * new)

    async def leave_follower_behind(self) -> None:
        await self._scene.target.stop(self._follower)
        await data.publish_more(self._bus, self._missed)

    async def catch_up(self) -> Work:
        await self._rejoin(STALL_SECONDS)
        return Work(self._missed * BATCH_BYTES)

    async def wipe_follower(self) -> None:
        await self._scene.target.kill(self._follower)
        await self._scene.target.wipe(self._follower)

    async def copy(self) -> Work:
        size = (await self._bus.status()).data_bytes
        await self._rejoin(STALL_SECONDS + size / _SLOWEST_COPY)
        return Work(size)

    async def erase(self) -> Work:
        erased = await self._bus.erase(PAYMENTS, data.customer(0))
        self._expect("erased records", erased.records, self._of_first_customer)
        return Work(erased.records * BATCH_BYTES, self._payments)

    async def shorten_retention(self) -> Work:
        half = await self._bytes_of_logs() // 2
        return await self._free(half, lambda: self._bus.change_topic(LOGS, retention_size=half // PARTITIONS))

    async def delete(self) -> Work:
        return await self._free(await self._bytes_of_logs(), lambda: self._bus.delete_topic(LOGS))

    async def _replay(self, topic: str, partitions: Collection[int]) -> None:
        parts = (await self._bus.topic(topic)).partition_info
        counts = [len(batch) async for batch in self._bus.replay_batches(topic, partitions=partitions)]
        self._expect(f"records of {topic}", sum(counts), sum(parts[number].records for number in partitions))

    async def _rejoin(self, timeout: float) -> None:
        index = (await self._bus.status()).commit_index
        await self._scene.target.start(self._follower)
        await self._scene.until_applied(self._follower, index, timeout)
        await self._scene.until_voting(self._follower, STALL_SECONDS)

    async def _bytes_of_logs(self) -> int:
        return sum(part.bytes for part in (await self._bus.topic(LOGS)).partition_info)

    async def _free(self, size: int, remove: Callable[[], Awaitable[object]]) -> Work:
        goal = await self._most_used() - int(_FREED_SHARE * size)
        await remove()

        async def left() -> int:
            return await self._most_used() - goal

        await until_none_left("bytes to free", left)
        # The brokers visit each removed entry, and move the payment out of every second one.
        return Work(size // 2, size // BATCH_BYTES)

    async def _most_used(self) -> int:
        target, used = self._scene.target, 0
        for node in target.nodes:
            if (status := await asyncio.to_thread(target.status, node, STALL_SECONDS)) is None:
                raise UnavailableError(f"{node} does not answer")
            used = max(used, status.data_bytes)
        return used

    def _expect(self, what: str, count: int, expected: int) -> None:
        self._scene.require(count == expected, "step-is-complete", f"{count:,} {what}, not {expected:,}")


class Step(NamedTuple):
    """Holds what is measured, and how a follower is stopped before that."""

    run: Callable[[Actions], Awaitable[Work]]
    stop_follower: Callable[[Actions], Awaitable[None]] | None = None


STEPS = {
    "scattered": Step(Actions.replay_scattered),
    "bulk": Step(Actions.replay_bulk),
    "replays": Step(Actions.replay_all_at_once),
    "group": Step(Actions.start_group),
    "search": Step(Actions.search),
    "keys": Step(Actions.relay),
    "follower": Step(Actions.catch_up, Actions.leave_follower_behind),
    "copy": Step(Actions.copy, Actions.wipe_follower),
    "erase": Step(Actions.erase),
    "retention": Step(Actions.shorten_retention),
    "delete": Step(Actions.delete),
}
