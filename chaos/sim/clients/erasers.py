"""Simulates a program that erases keys, and an operator who vacuums brokers while they are down."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import suppress

import zstandard

from holdfast.chaos.checker.erasure_events import BytesFound, EraseAsked, ErasuresAtRest, Written
from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.cluster import SimCluster, SimNode
from holdfast.client.client import Client
from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.errors import HoldfastError, StorageError, UnknownRouteError
from holdfast.records import decode_batch
from holdfast.storage import delayed, erasures, journal, partitions, topics
from holdfast.storage.port import Reader, Table
from holdfast.v1 import records_pb2

#: Begins the names of the eraser's topics, and is the name of its route.
PEOPLE = "people"
_COPIES, _LATEST = f"{PEOPLE}.copies", f"{PEOPLE}.latest"
#: No erase covers this topic, whose batches keep the log entries that erased batches were in.
_BESIDE = f"{PEOPLE}-beside"
_DAY_MS = 86_400_000
_VALUE = re.compile(rb"<[\w-]+>")


class Eraser(Actor):
    """Writes records of a new key beside those of others, erases the key, and sometimes writes it again."""

    _count = 0

    async def live(self) -> None:
        async with self.client() as bus:
            while not self.stopping and not await self._prepare(bus):
                await self.pause(0.05, 0.3)
            # The erases end early in some runs, so that a vacuum has the last word.
            for _ in range(self.rng.choice((1, 3, 20))):
                if self.stopping:
                    return
                # A call that fails may still take effect, so its key is not used again.
                with suppress(HoldfastError):
                    await self._round(bus, self._value().strip("<>"))
                await self.pause(0.02, 0.5)
            while not self.stopping:
                await self.pause(0.1, 0.2)

    async def _prepare(self, bus: Client) -> bool:
        with suppress(HoldfastError):
            await bus.create_topic(_LATEST, compact_after_ms=_DAY_MS, if_not_exists=True)
            # An erase searches topics by age, so the route's source is the last one.
            for name in (_COPIES, _BESIDE, PEOPLE):
                await bus.create_topic(name, partitions=2, if_not_exists=True)
            return True
        return False

    def _value(self) -> str:
        self._count += 1
        return f"<{self.name}-{self._count}>"

    async def _round(self, bus: Client, key: str) -> None:
        covered = []
        with suppress(UnknownRouteError):
            await bus.delete_route(PEOPLE)
        if self.rng.random() < 0.5:
            covered.append(value := self._value())
            await bus.publish_later(PEOPLE, value, key, delay=self.rng.choice((0.01, 0.02, 1.0)))
            self.history.add(Written(PEOPLE, key, value))
        places = [(topic, each) for topic in (PEOPLE, _LATEST) for each in (key, f"{key}-other")]
        covered += [each.value for each in await self._write(bus, places) if each.key == key]
        if self.front.cluster.bucket.objects and self.rng.random() < 0.7:
            await self._until_uploaded(set(covered))
        else:
            await self.pause(0.0, 0.2)
        # The new route copies the key's records while the erase begins.
        routing = asyncio.create_task(self._route(bus))
        try:
            await self.pause(0.0, 0.004)
            await self._erase(bus, EraseAsked(key, covered))
        finally:
            await routing
        if self.rng.random() < 0.3:
            await self._write(bus, [(PEOPLE, key)])

    async def _until_uploaded(self, values: set[str]) -> None:
        """Wait until a value arrives in the archive, so that the erase races the upload's commit."""
        bucket, deadline = self.front.cluster.bucket, self.now + 2.0
        while self.now < deadline and values.isdisjoint(_values_in(next(reversed(bucket.objects.values())))):
            await asyncio.sleep(0.01)

    async def _route(self, bus: Client) -> None:
        with suppress(HoldfastError):
            await bus.set_route(PEOPLE, PEOPLE, to=_COPIES, start="earliest")

    async def _write(self, bus: Client, places: list[tuple[str, str]]) -> list[Written]:
        records = [Written(topic, key, self._value()) for topic, key in places]
        # Compaction frees an entry that is mostly unused, so a large record has to keep this one.
        records.append(Written(_BESIDE, "beside", self.rng.randbytes(2_000).hex()))
        async with bus.transaction() as transaction:
            for each in records:
                transaction.publish(each.topic, each.value, each.key)
        self.history.events.extend(records)
        return records

    async def _erase(self, bus: Client, note: EraseAsked) -> None:
        cluster, key = self.front.cluster, note.key
        engines = {node.node_id: node.engine for node in cluster.members}
        self.history.add(note)
        done = await bus.erase([PEOPLE, f"{PEOPLE}.*"], key)
        note.returned = True
        if archived := _archived_values(cluster):
            note.readable["the archive"] = archived
        for node in cluster.members:
            # A broker that has restarted applies the end of its log again before it has a leader's word.
            is_same = node.engine is not None and node.engine is engines.get(node.node_id)
            if is_same and node.node_id not in done.unconfirmed_brokers:
                with suppress(StorageError), cluster.read(node) as reader:
                    note.readable[node.node_id] = [
                        value for _, each, value in _records(reader) if each == key
                    ]


class Vacuumer(Actor):
    """Vacuums some of the brokers that are down."""

    async def live(self) -> None:
        was_down: set[str] = set()
        while not self.stopping:
            await asyncio.sleep(0.02)
            down = [node for node in self.front.cluster.members if node.engine is None]
            for node in down:
                if node.node_id not in was_down and self.rng.random() < 0.7:
                    with suppress(HoldfastError):
                        vacuum(node.store)
                        search_log(self.front.cluster, node, self.history)
            was_down = {node.node_id for node in down}


def search_log(cluster: SimCluster, node: SimNode, history: History) -> None:
    """Note the removed values in the log of a broker, if it says that it needs no vacuum."""
    with suppress(StorageError), cluster.read(node) as reader:
        if erasures.needs_vacuum(reader) or erasures.running(reader):
            return
        end = journal.row_key(erasures.summary(reader).finished_at + 1)
        found = {
            each.decode() for _, row in reader.scan(Table.JOURNAL, b"", end) for each in _VALUE.findall(row)
        }
        history.add(BytesFound(node.node_id, sorted(found - {value for _, _, value in _records(reader)})))


def erasures_have_finished(cluster: SimCluster) -> bool:
    """Tell whether no erasure is running, as the leader knows it."""
    leader = cluster.leader()
    if leader is not None:
        with suppress(StorageError), leader.store.read() as reader:
            return not erasures.running(reader)
    return False


def read_erasures(cluster: SimCluster, history: History) -> None:
    """Note what the first member holds at rest, and the removed values in the logs of all members."""
    with cluster.read(cluster.members[0]) as reader:
        history.add(ErasuresAtRest(list(_records(reader)), [_LATEST], len(erasures.running(reader))))
    for node in cluster.members:
        search_log(cluster, node, history)


def _archived_values(cluster: SimCluster) -> list[str]:
    """Search all bytes of the objects, except for late uploads, which only a later listing can find."""
    objects, late = cluster.bucket.objects, cluster.bucket.late
    return [value for name, data in objects.items() if name not in late for value in _values_in(data)]


def _values_in(data: bytes) -> list[str]:
    if not data.startswith(zstandard.FRAME_HEADER):
        return []
    frames = zstandard.ZstdDecompressor().decompressobj(read_across_frames=True)
    return [each.decode() for each in _VALUE.findall(frames.decompress(data))]


def _records(reader: Reader) -> Iterator[tuple[str, str, str]]:
    for topic in (each for each in topics.scan(reader) if each.name.startswith(PEOPLE)):
        for number in range(topic.partitions):
            for row in (
                each for each in partitions.index_scan(reader, topic.id, number, 0) if not each.is_hole
            ):
                batch = decode_batch(partitions.read_batch(reader, row, verify=True))
                for key, value in zip(batch.keys, batch.values, strict=True):
                    if key:
                        yield topic.name, key.decode(), value.decode()
        for waiting in delayed.scan(reader, topic.id):
            record = records_pb2.Record.FromString(waiting.record)
            yield topic.name, record.key.decode(), record.value.decode()
