"""What every node holds when all is over, read from its store."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator

import xxhash

from holdfast.chaos import replayed_group
from holdfast.chaos.checker.history import Replica
from holdfast.chaos.sim.clients import compaction, timers
from holdfast.chaos.sim.clients.cuts import MERGED
from holdfast.chaos.sim.clients.erasers import PEOPLE
from holdfast.chaos.sim.clients.recallers import CHORES
from holdfast.chaos.sim.clients.routing import ROUTED
from holdfast.chaos.sim.clients.withdrawers import WASTE
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.cluster.state.audited import AUDIT_TOPIC
from holdfast.cluster.state.events import PartitionTrimmed
from holdfast.records import decode_batch
from holdfast.storage import partitions, snapshot, topics
from holdfast.storage.port import Table

_JUDGED_APART = (AUDIT_TOPIC, replayed_group.OUTPUT, timers.TOPIC, CHORES)


class Trims:
    """Notes when each step of retention was first applied, on any node."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._steps: dict[tuple[int, int], list[tuple[int, float]]] = defaultdict(list)

    def note(self, event: object) -> None:
        """Note the time of a trim that no node has applied before, and ignore all other events."""
        if isinstance(event, PartitionTrimmed):
            steps = self.of(event.topic_id, event.partition)
            if not steps or event.start_offset > steps[-1][0]:
                steps.append((event.start_offset, self._now()))

    def of(self, topic_id: int, partition: int) -> list[tuple[int, float]]:
        """Return the new first offset and the time of each of a partition's trims."""
        return self._steps[topic_id, partition]


def read_replicas(cluster: SimCluster, trims: Trims | None = None) -> Iterator[Replica]:
    """Read every partition of every node, record by record, and add the times of its ``trims``.

    Raises:
        StorageError: a row is damaged.
    """
    for node in cluster.members:
        with cluster.read(node) as reader:
            for topic in topics.scan(reader):
                if topic.name in _JUDGED_APART or topic.name.startswith((ROUTED, MERGED, PEOPLE, WASTE)):
                    continue  # written by brokers, and judged by what it tells
                if topic.name in compaction.TOPICS:
                    continue  # These are judged against each other.
                for number in range(topic.partitions):
                    state = partitions.read_state(reader, topic.id, number)
                    if state is None:
                        continue
                    records: list[tuple[int, str]] = []
                    appended: list[tuple[int, int]] = []
                    content = xxhash.xxh3_128()
                    for row in partitions.index_scan(reader, topic.id, number, state.start_offset):
                        data = partitions.read_batch(reader, row, verify=True)
                        content.update(data)
                        values = decode_batch(data).values
                        records += [(row.base_offset + at, value.decode()) for at, value in enumerate(values)]
                        if topic.idempotency_ttl_ms:
                            appended.append((row.base_offset, row.append_time_us))
                    yield Replica(
                        node.node_id,
                        topic.name,
                        number,
                        state.start_offset,
                        state.next_offset,
                        state.digest.hex(),
                        records,
                        content.hexdigest(),
                        appended,
                        trims.of(topic.id, number) if trims else [],
                    )


def differing_rows(cluster: SimCluster) -> Iterator[str]:
    """Where members hold other rows of the replicated state than the first of them: one row a table."""
    first, *others = cluster.members
    for table in snapshot.TABLE_NUMBERS:
        if table is Table.JOURNAL:
            continue  # how much of it is kept is up to each
        with first.store.read() as reader:
            expected = dict(reader.scan(table))
        for node in others:
            with node.store.read() as reader:
                held = dict(reader.scan(table))
            if held != expected:
                key = min(key for key in held.keys() | expected.keys() if held.get(key) != expected.get(key))
                yield (
                    f"{table.name} {key.hex()} is {_short(expected.get(key))} on {first.node_id}"
                    f" and {_short(held.get(key))} on {node.node_id}"
                )


def _short(value: bytes | None) -> str:
    return "missing" if value is None else value[:40].hex()
