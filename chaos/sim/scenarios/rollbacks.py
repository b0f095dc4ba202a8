"""A scenario in which one, most or all brokers start on old snapshots of their disks, beside readers."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial

from holdfast.chaos.sim.cluster import SimNode
from holdfast.chaos.sim.environment.disk import SimStore
from holdfast.chaos.sim.environment.network import address_of
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.scenarios.restores import CLIENT_OPTIONS, Restores
from holdfast.client.client import Client
from holdfast.client.model.types import Record
from holdfast.cluster.lost_records import LostRecords
from holdfast.errors import DataDirectoryError, FailedPreconditionError, HistoryChangedError, HoldfastError
from holdfast.storage import topics

_TOPIC = "orders"


@dataclass
class _Reader:
    """Follows the topic by its name, or by a pattern, which makes a merged replay."""

    source: str
    values: list[bytes] = field(default_factory=list)
    error: HoldfastError | None = None

    async def run(self, bus: Client) -> None:
        try:
            async with bus:
                async for record in bus.replay(self.source, follow=True, timeout=240.0):
                    if isinstance(record, Record):
                        self.values.append(record.value)
        except HoldfastError as error:
            self.error = error


class Rollbacks(Restores):
    """Draws from the seed which disks go back, how far both versions get, and when the others return."""

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        super().__init__(plan, sabotage)
        self._rng = self.cluster.world.stream("rollback")
        self._readers = {f"reader-{at}": _Reader(name) for at, name in enumerate((_TOPIC, _TOPIC, "ord*"))}
        self._acked: list[bytes] = []

    def execute(self) -> None:
        """Take snapshots, work on, start on the snapshots, work on again, and judge."""
        cluster, rng = self.cluster, self._rng
        count = rng.choice((1, len(cluster.ids) // 2 + 1, len(cluster.ids) // 2 + 1, len(cluster.ids)))
        rolled_back = rng.sample(cluster.ids, count)
        intact = [node_id for node_id in cluster.ids if node_id not in rolled_back]
        self.found()
        # A founder that was late votes only after a change of members, which every snapshot must hold.
        cluster.run_until(lambda: len(cluster.configuration.voters) == len(cluster.ids))
        self._operate(self.front.endpoints, lambda bus: bus.create_topic(_TOPIC))
        for name, reader in self._readers.items():
            process = self.front.process(name)
            process.loop.create_task(reader.run(process.client(CLIENT_OPTIONS)))
        self._work(b"monday")
        snapshots = {node_id: self.snapshot(node_id) for node_id in rolled_back}
        tuesday = self._work(b"tuesday")
        cluster.run_until(lambda: all(each.values == self._acked for each in self._readers.values()), 30.0)
        # A broker stores its commit index with the next entry, and defends only what it knows as committed.
        self._operate(self.front.endpoints, lambda bus: bus.create_topic("later"))
        cluster.settle()

        for node_id in rolled_back if count == 1 else cluster.ids:
            cluster.crash(node_id)
        self._keep_readers_away()
        for node_id, snapshot in snapshots.items():
            self.timeline.note("rollback", node_id)
            cluster.nodes[node_id].store.exchange(snapshot)
        if not intact:
            del self._acked[-len(tuesday) :]
        for node_id in rolled_back + rng.choice(([], [], intact)):
            cluster.start(node_id)
        self._work(b"wednesday")
        for node_id in cluster.ids:
            cluster.start(node_id)
        self.front.clients.heal_all()
        cluster.run_for(3.0)
        self._work(b"thursday")
        self._judge(is_minority=count == 1)

    def _work(self, day: bytes) -> list[bytes]:
        """Publish under one to three leaders, so that both versions use the same terms."""
        cluster, before = self.cluster, len(self._acked)
        for turn in range(self._rng.choice((1, 1, 2, 3))):
            leader = cluster.elect(20.0)
            if turn and leader.engine is not None:
                leader.engine.hand_over("", 2.0)
                cluster.run_for(0.3)
            up = [address_of(node_id) for node_id in cluster.ids if cluster.nodes[node_id].up]
            self._operate(up, partial(self._publish, day, self._rng.choice((1, 4, 30))))
        return self._acked[before:]

    async def _publish(self, day: bytes, count: int, bus: Client) -> None:
        for _ in range(count):
            value = b"%s-%d" % (day, len(self._acked))
            await bus.publish(_TOPIC, value)
            self._acked.append(value)

    def snapshot(self, node_id: str) -> SimStore:
        """Return a copy of what a power cut would leave on a disk."""
        node = self.cluster.nodes[node_id]
        snapshot = SimStore(node.clock, self.cluster.world.rng)
        node.store.copy_to(snapshot)
        return snapshot

    def _keep_readers_away(self) -> None:
        """Let some readers return so late that they find other records at their offsets."""
        for name in self._readers:
            if self._rng.random() < 0.5:
                self.timeline.note("late", name)
                for node_id in self.cluster.ids:
                    self.front.clients.cut(name, address_of(node_id), "refused")

    def _judge(self, *, is_minority: bool) -> None:
        async def read(bus: Client) -> list[bytes]:
            return [record.value async for record in bus.replay(_TOPIC, linearizable=True)]

        cluster, readers = self.cluster, self._readers
        log = self._operate([address_of(cluster.elect(20.0).node_id)], read)
        cluster.run_until(lambda: all(each.error or each.values == log for each in readers.values()), 60.0)
        for name, reader in readers.items():
            if reader.error is None and reader.values != log:
                self.violate("rollback-unnoticed", f"{name} has read another log, and did not fail")
            elif reader.error and (is_minority or not isinstance(reader.error, HistoryChangedError)):
                self.violate("rollback-false-alarm", f"{name} has failed: {reader.error!r}")
        exports = {node_id: self.export(node_id) for node_id in cluster.ids}
        if is_minority and any(values is not None for values in exports.values()):
            self.violate("rollback-false-alarm", "one old snapshot has made a broker foreign")
        if lost := set(self._acked).difference(log, *filter(None, exports.values())):
            self.violate("rollback-overwrites", f"neither in the log nor exported: {sorted(lost)[:5]}")

    def export(self, node_id: str) -> list[bytes] | None:
        """Do what ``holdfast export-lost`` does, on a copy of a disk. Return None if it refuses."""
        writer = self.snapshot(node_id).writer()
        try:
            lost = LostRecords(writer, node_id)
        except FailedPreconditionError:
            return None
        topic = topics.find(writer, _TOPIC)
        return [] if topic is None else [record.value for record in lost.appended(topic)]

    def crashed(self, node: SimNode) -> None:
        """Start a broker again that has exited because its peers found its directory outdated."""
        if isinstance(node.failure, DataDirectoryError):
            node.failure = None
            self.cluster.world.at(self.cluster.world.now + 0.1, partial(self.cluster.start, node.node_id))
        super().crashed(node)
