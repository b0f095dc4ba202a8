"""Simulates a program with a compacted topic, and defines the planted bugs of compaction."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any
from weakref import WeakKeyDictionary

from holdfast.chaos import compacted_topic
from holdfast.chaos.checker.compaction_events import Keyed, TwinAtRest
from holdfast.chaos.compacted_topic import COMPACT_AFTER_MS, TOMBSTONE_TTL_MS, CompactedTopic
from holdfast.chaos.sim.bugs.planting import Planted, replaced, together
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.environment.world import EPOCH_US
from holdfast.cluster.compaction.latest import LatestOffsets
from holdfast.cluster.compaction.planning import Plan, plan_round
from holdfast.cluster.delivery.group.send.skipping import Skipping
from holdfast.cluster.delivery.log.reading import PartitionRef, read_all
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.records import decode_batch
from holdfast.rpc.features.compaction import engine as compactor
from holdfast.storage import topics
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Reader

TOPICS = compacted_topic.TOPIC, compacted_topic.TWIN


class Rewriter(Actor):
    """Runs ``CompactedTopic`` until the end of the run."""

    async def live(self) -> None:
        async with self.client() as bus:
            await CompactedTopic(bus, self.history, self.rng, self._now_us, lambda: self.stopping, 0.08).run()

    def _now_us(self) -> int:
        return EPOCH_US + int(self.now * 1_000_000)


def read_twin(cluster: SimCluster, skew_s: float | None) -> TwinAtRest:
    """Read the twin of the compacted topic from one member; the others must hold the same rows.

    Raises:
        StorageError: a row is damaged.
    """
    skew_us = None if skew_s is None else int(skew_s * 1_000_000)
    twin = TwinAtRest([], 1_000 * COMPACT_AFTER_MS, 1_000 * TOMBSTONE_TTL_MS, skew_us)
    with cluster.read(cluster.members[0]) as reader:
        topic = topics.find(reader, compacted_topic.TWIN)
        for item in [] if topic is None else read_all(reader, PartitionRef(topic.name, topic.id, 0)):
            batch = decode_batch(item.data)
            for offset, (key, value) in enumerate(zip(batch.keys, batch.values, strict=True), item.first):
                twin.records.append(Keyed(offset, key.decode(), value.decode(), item.row.append_time_us))
    return twin


def _keys_collide() -> AbstractContextManager[None]:
    add, superseded = LatestOffsets.add, LatestOffsets.superseded

    def short(keys: Sequence[bytes]) -> list[bytes]:
        return [key[:5] for key in keys]

    return together(
        replaced(LatestOffsets, "add", lambda self, keys, base: add(self, short(keys), base)),
        replaced(LatestOffsets, "superseded", lambda self, keys, base: superseded(self, short(keys), base)),
    )


def _clean_part_skipped() -> AbstractContextManager[None]:
    stock_add, stock_superseded = LatestOffsets.add, LatestOffsets.superseded
    first: WeakKeyDictionary[LatestOffsets, int] = WeakKeyDictionary()

    def add(self: LatestOffsets, keys: Sequence[bytes], base_offset: int) -> None:
        first.setdefault(self, base_offset)
        stock_add(self, keys, base_offset)

    def superseded(self: LatestOffsets, keys: Sequence[bytes], base_offset: int) -> list[int]:
        return stock_superseded(self, keys, base_offset) if base_offset >= first.get(self, 0) else []

    return together(replaced(LatestOffsets, "add", add), replaced(LatestOffsets, "superseded", superseded))


def _compacts_young() -> AbstractContextManager[None]:
    def plan(reader: Reader, topic_id: int, partition: int, now_us: int, *known: Any) -> Plan | None:
        return plan_round(reader, topic_id, partition, now_us + 1_000 * COMPACT_AFTER_MS, *known)

    return replaced(compactor, "plan_round", plan)


def _tombstone_at_once() -> AbstractContextManager[None]:
    def plan(reader: Reader, topic_id: int, partition: int, now_us: int, *known: Any) -> Plan | None:
        found = plan_round(reader, topic_id, partition, now_us, *known)
        return None if found is None else found._replace(expired_below=found.old_below)

    return replaced(compactor, "plan_round", plan)


def _waiting_unchecked() -> AbstractContextManager[None]:
    stock = Skipping.pass_removed

    def pass_removed(self: Skipping, reader: Reader, flow: Flow, state: PartitionState, now: float) -> bool:
        flow.rewritten_at = state.rewrites.changed_at
        return stock(self, reader, flow, state, now)

    return replaced(Skipping, "pass_removed", pass_removed)


PLANTED = (
    Planted("keys_collide", "compaction tells keys apart by their first bytes only", _keys_collide),
    Planted("clean_part_skipped", "a round leaves the records of earlier rounds alone", _clean_part_skipped),
    Planted("compacts_young", "records are removed before their successors are old enough", _compacts_young),
    Planted(
        "tombstone_at_once", "a tombstone is removed with the older records of its key", _tombstone_at_once
    ),
    Planted("waiting_unchecked", "a record that is removed while it waits is delivered", _waiting_unchecked),
)
