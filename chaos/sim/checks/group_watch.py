"""What every node holds of groups while a run goes on: the same at the same log index; and who owns what."""

from __future__ import annotations

from collections.abc import Collection

from holdfast.chaos.checker.delivery_events import Owner, Reshaped
from holdfast.chaos.checker.history import History, Violation
from holdfast.chaos.sim.cluster import SimCluster, SimNode
from holdfast.cluster.commands import decode_entry
from holdfast.storage import flows, group_members, groups, journal, topics
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader

#: Log indexes of which what was seen is remembered: others are as far behind at most, or say nothing.
_REMEMBERED = 2_000


class GroupWatch:
    """Looks at a node whenever it has applied something.

    Args:
        owned: groups whose partitions have owners, which are noted.
    """

    def __init__(self, cluster: SimCluster, history: History, owned: Collection[str]) -> None:
        self._cluster = cluster
        self._history = history
        #: Group -> its generation when it was looked at last.
        self._generations = dict.fromkeys(owned, 0)
        self.violations: list[Violation] = []
        #: By node: up to which index it was looked at.
        self._seen: dict[str, int] = {}
        #: Log index -> digest, and the node that had it first.
        self._digests: dict[int, tuple[bytes, str]] = {}
        #: Group, generation that a reshape makes -> the one it was worked out from.
        self._previous: dict[tuple[str, int], int] = {}
        self._read = 0

    def applying(self, index: int, entry: bytes) -> None:
        """Some node is about to apply an entry."""
        if not self._generations or index <= self._read:
            return
        self._read = index
        for decoded in decode_entry(entry)[1]:
            op = decoded.op
            if op.WhichOneof("op") == "reshape" and op.reshape.group in self._generations:
                generation = max(op.reshape.expected + 1, index)
                self._previous[op.reshape.group, generation] = op.reshape.expected

    def turned(self, node: SimNode) -> None:
        """The node's engine has turned."""
        engine = node.engine
        if engine is None or self._seen.get(node.node_id) == engine.core.applied_index:
            return
        try:
            with node.store.read() as reader:
                index = journal.read_meta(reader).applied_index
                self._seen[node.node_id] = index
                self._compare(node.node_id, index, groups.digest(reader))
                for group in self._generations:
                    self._shape(node.node_id, group, reader)
        except DamagedRowError:
            return  # damaged on purpose

    def _compare(self, node_id: str, index: int, digest: bytes) -> None:
        known = self._digests.setdefault(index, (digest, node_id))
        if known[0] != digest and not self.violations:
            self.violations.append(
                Violation(
                    "group-replicas",
                    f"{known[1]} and {node_id} hold different rows of groups at log index {index}",
                    self._cluster.world.now,
                )
            )
        while len(self._digests) > _REMEMBERED:
            del self._digests[next(iter(self._digests))]

    def _shape(self, node_id: str, group: str, reader: Reader) -> None:
        """Note who owns what, once for each generation."""
        row = groups.read(reader, group)
        if row is None or row.generation <= self._generations[group]:
            return
        self._generations[group] = row.generation
        names = {topic.id: topic.name for topic in topics.scan(reader)}
        self._history.add(
            Reshaped(
                group=group,
                generation=row.generation,
                members=group_members.ids(reader, group),
                owners=[
                    Owner(names[topic_id], partition, flow.owner, flow.fence)
                    for topic_id, partition, flow in flows.scan(reader, group)
                    if topic_id in names
                ],
                at=self._cluster.world.now,
                previous=self._previous.get((group, row.generation), 0),
                node=node_id,
            )
        )
