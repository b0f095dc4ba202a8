"""Archives the topics of all other clients, and compares the objects with the brokers' rows."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing, suppress

from holdfast.chaos import compacted_topic
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.clients.twin import Twin
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.cluster.archive.ownership import MARKER, salt_of_trace, unknown
from holdfast.cluster.archive.planning import waiting
from holdfast.errors import HoldfastError, StorageError
from holdfast.storage import archive, topics
from holdfast.storage.batch_rows import ChunkRow
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader

_LOOK_EVERY_S = 0.2
_FINISH_S = 30.0
_TWIN_S = 1.5


class Archiver(Actor):
    """Sets the archive, and turns archiving on for every topic that it finds, and sometimes off."""

    async def live(self) -> None:
        async with self.client() as bus:
            await bus.set_archive("/archive", wait=0)
            while not self.stopping:
                found = await bus.topics()
                changing = [
                    each.name for each in found if not each.archive_after_ms or self.rng.random() < 0.05
                ]
                await asyncio.gather(*(self._change(bus, name) for name in changing))
                await self.pause(0.2, 0.8)

    async def _change(self, bus: Client, topic: str) -> None:
        # The owner of that topic turns compaction off and on, which archived records would prevent.
        if topic != compacted_topic.TOPIC:
            with suppress(HoldfastError):
                await bus.change_topic(topic, archive_after_ms=self.rng.choice((0, 1, 1, 1, 20, 300)))


class ArchiveWatch:
    """Checks that every committed chunk has its object, and at rest that no other object is left."""

    def __init__(self, front: Front, violate: Callable[[str, str], None]) -> None:
        self._front, self._cluster, self._violate = front, front.cluster, violate
        self._bucket = front.cluster.bucket
        self._bucket.deleting = self._check_deletion
        self._checked: set[ChunkRow] = set()
        self._applied = 0
        self._twin: Twin | None = None
        #: The disks are copied once this many chunks were archived.
        self._copy_at = self._cluster.world.stream("snapshot").choice((1, 5, 30))
        #: The names that the store had at that moment.
        self._shared: set[str] = set()
        self._look()

    def applying(self, index: int) -> None:
        """Note that some broker applies a log entry."""
        self._applied = max(self._applied, index)

    def finish(self, *, clocks_jumped: bool) -> None:
        """Wait until the brokers have archived what is due, and have deleted what is unused."""
        cluster = self._cluster
        deadline = cluster.world.now + _FINISH_S
        while (left := self._unfinished()) and cluster.world.now < deadline:
            cluster.run_for(_LOOK_EVERY_S)
        # The cluster's time stands still after a clock was ahead, so nothing may become due.
        for promise, detail in [] if clocks_jumped else left:
            self._violate(promise, detail)
        self._checked.clear()
        self._inspect(self._check_chunks)
        self._inspect(self._check_twin)

    def _check_twin(self, reader: Reader) -> None:
        """Let the twin archive and then delete all its topics, and check that the original loses nothing."""
        if self._twin is None:
            return
        before, needed = self._bucket.objects, {row.name for row in archive.scan_objects(reader) if row.used}
        # The copied logs may know one trace that had not reached the store. With no later one, the twin
        # cannot tell itself from the original, and deletes the objects that it has inherited.
        if sum(bool(salt_of_trace(name)) for name in before.keys() - self._shared) < 2:
            needed -= self._shared
        after = dict(before)
        self._twin.front.hasten_archive()
        with closing(self._twin.front):
            self._twin.start(after)
            self._twin.cluster.run_for(_TWIN_S)
            self._twin.delete_topics()
            self._twin.cluster.run_for(_TWIN_S)
        for name in sorted(needed):
            if after.get(name) != before.get(name):
                self._violate("archive-unreadable", f"a twin has deleted or replaced {name}")

    def _look(self) -> None:
        if self._twin is None and len(self._checked) >= self._copy_at:
            self._twin, self._shared = Twin(self._cluster), set(self._bucket.objects)
        self._inspect(self._delete_unknown)
        self._inspect(self._check_chunks)
        self._cluster.world.at(self._cluster.world.now + _LOOK_EVERY_S, self._look)

    def _inspect(self, check: Callable[[Reader], None]) -> bool:
        """Run a check on the newest state, and tell whether a broker holds that state intact."""
        for node in self._cluster.nodes.values():
            if node.engine is not None and node.engine.status().visible_index >= self._applied:
                with suppress(DamagedRowError), node.store.read() as reader:
                    check(reader)
                    return True
        return False

    def _delete_unknown(self, reader: Reader) -> None:
        """Act as the operator, who deletes very late uploads, and failed ones whose name has no salt."""
        unsalted = {name for name in self._bucket.objects if "-" not in name}
        for name in unknown(reader, self._bucket.late | unsalted):
            self._bucket.objects.pop(name, None)

    def _check_chunks(self, reader: Reader) -> None:
        for chunk in [each for each in archive.scan_chunks(reader) if each not in self._checked]:
            try:
                self._bucket.rows(reader, chunk)
            except DamagedRowError:
                raise
            except StorageError as error:
                self._violate("archive-unreadable", error.message)
            self._checked.add(chunk)

    def _check_deletion(self, name: str) -> None:
        def check(reader: Reader) -> None:
            if any(row.name == name and not row.is_dead for row in archive.scan_objects(reader)):
                self._violate("archive-unreadable", f"{name} is deleted while it is in use")

        self._inspect(check)

    def _unfinished(self) -> list[tuple[str, str]]:
        left: list[tuple[str, str]] = []
        if self._bucket.in_flight or not self._inspect(lambda reader: left.extend(self._work_left(reader))):
            return [("archive-stuck", "the brokers do not come to rest")]
        return left

    def _work_left(self, reader: Reader) -> Iterator[tuple[str, str]]:
        problem = " ".join(process.archive.problem for process in self._front.processes.values())
        now_us = max(node.clock.wall_us() for node in self._cluster.members)
        for topic in topics.scan(reader):
            if records := waiting(reader, topic, now_us).records:
                yield "archive-stuck", f"{records} due records of {topic.name} are still local {problem}"
        alive = {topic.id for topic in topics.scan(reader)}
        used = {chunk.object_number for chunk in archive.scan_chunks(reader) if chunk.topic_id in alive}
        needed = {row.name for row in archive.scan_objects(reader) if row.number in used}
        for name in sorted(n for n in self._bucket.objects.keys() - needed if not n.startswith(MARKER)):
            yield "archive-leftover", f"no topic needs the object {name} {problem}"
