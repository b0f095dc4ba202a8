"""Simulates an object store that is slow, fails, loses answers, acts late and damages uploads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from holdfast.chaos.sim.environment.world import TICKS, World
from holdfast.cluster.archive.ownership import MARKER
from holdfast.errors import UnavailableError
from holdfast.rpc.features.archive.bucket import MemoryBucket, MissingObjectError
from holdfast.storage import archive, chunks
from holdfast.storage.batch_rows import ChunkRow, IndexRow
from holdfast.storage.port import Reader

_LATEST_S = 2.0


class FaultyBucket(MemoryBucket):
    """Draws a delay and perhaps a fault for each request, until ``calm`` is called.

    Attributes:
        in_flight: the number of writes and deletions that have yet to take effect.
        late: the names of the objects that arrived after their deletion.
        note: is told the kind and the object of each fault.
        deleting: is told the name of an object that is about to be deleted.
    """

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world, self._rng = world, world.stream("bucket")
        self._latency_s = self._rng.choice((0.002, 0.01, 0.05))
        self._fault_rate = self._rng.choice((0.005, 0.02, 0.05))
        self._down_until = 0.0
        self._deleted: set[str] = set()
        self.in_flight = 0
        self.late: set[str] = set()
        self.note: Callable[[str, str], None] = lambda kind, name: None
        self.deleting: Callable[[str], None] = lambda name: None

    def calm(self) -> None:
        """End the faults. Requests that are on their way still arrive."""
        self._latency_s, self._fault_rate, self._down_until = 0.002, 0.0, 0.0

    async def before(self, method: str, name: str) -> None:
        await asyncio.sleep(self._delay())
        if self._strikes("store_down", name, 0.3):
            self._down_until = self._world.now + self._rng.choice((0.001, 0.1, 1.0))
        self.down = self._world.now < self._down_until
        await super().before(method, name)

    async def read(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        data = await super().read(name, start, length)
        # The object may be replaced or deleted while its bytes are on their way.
        await asyncio.sleep(self._delay())
        return data

    async def write(self, name: str, data: bytes) -> None:
        await self.before("write", name)
        if name != MARKER:
            if self._strikes("store_drops", name):
                return
            if self._strikes("store_tears", name):
                data = data[: self._rng.randrange(len(data))]
        await self._change(name, data)

    async def delete(self, name: str) -> None:
        await self.before("delete", name)
        await self._change(name, None)

    def rows(self, reader: Reader, chunk: ChunkRow) -> list[IndexRow]:
        """Read a chunk for a check, without a delay or a fault.

        Raises:
            StorageError: the object is missing or damaged.
        """
        holder = archive.read_object(reader, chunk.object_number)
        if holder is None or holder.name not in self.objects:
            raise MissingObjectError(f"{chunk} are in object {chunk.object_number}, which is missing")
        return chunks.unpack(chunk, self.objects[holder.name][chunk.position : chunk.position + chunk.length])

    async def _change(self, name: str, data: bytes | None) -> None:
        """Send a change, which arrives even if its sender has died or given up."""
        delay, is_late = self._delay(), self._strikes("store_late", name)
        self.in_flight += 1
        arrival = self._world.now + (self._rng.uniform(0, _LATEST_S) if is_late else delay)
        self._world.at(arrival, lambda: self._arrive(name, data))
        # The sender's clock may run fast, so one sleep is not always enough.
        while not is_late and self._world.now <= arrival + 1 / TICKS:
            await asyncio.sleep(max(arrival - self._world.now, 0) + 2 / TICKS)
        if is_late or self._strikes("store_mute", name):
            raise UnavailableError("the archive is unavailable: no answer", retry_after_ms=1_000)

    def _arrive(self, name: str, data: bytes | None) -> None:
        self.in_flight -= 1
        if data is None:
            self.deleting(name)
            self._deleted.add(name)
            self.objects.pop(name, None)
        else:
            self.objects[name] = data
            self.late |= self._deleted & {name}

    def _delay(self) -> float:
        return 0.001 + self._rng.expovariate(1 / self._latency_s)

    def _strikes(self, kind: str, name: str, weight: float = 1.0) -> bool:
        strikes = self._rng.random() < weight * self._fault_rate
        if strikes:
            self.note(kind, name)
        return strikes
