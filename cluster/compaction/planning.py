"""Decides what there is to compact in a partition, and whether it is worth a round yet."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from holdfast.cluster.state.route_view import offsets_of, scan_routes
from holdfast.storage import compactions, partitions, topics
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow

#: A round reads every remaining record, so a round with little to compact is postponed by this many
#: microseconds per remaining record. That is a second for a thousand records, and 17 minutes for a million.
_WAIT_PER_RECORD_US = 1_000


class Plan(NamedTuple):
    """Holds the offsets of one round.

    Attributes:
        clean_below: below this offset no key has two records.
        old_below: the records below this offset are older than ``compact_after_ms``.
        expired_below: the tombstones below this offset are to be removed; 0: none are.
        is_due: the round is worth its cost, although nobody has asked for it.
    """

    topic: TopicRow
    partition: int
    clean_below: int
    old_below: int
    expired_below: int
    is_due: bool


def plan_round(reader: Reader, topic_id: int, partition: int, now_us: int) -> Plan | None:
    """Return the next round of a partition; None if there is nothing to do, or its topic is not compacted.

    Raises:
        StorageError: the index is damaged on this node.
    """
    topic = topics.read(reader, topic_id)
    state = partitions.read_state(reader, topic_id, partition)
    if topic is None or state is None or not topic.compact_after_ms:
        return None
    progress = compactions.read(reader, topic_id, partition)
    clean_below = old_below = max(progress.clean_below, state.start_offset)
    waited_us = expired_below = 0
    routed_below = None
    for below, since_us in progress.tombstones:
        overdue_us = now_us - since_us - 1_000 * topic.tombstone_ttl_ms
        if overdue_us < 0:
            break
        if routed_below is None:
            routed_below = min(_route_offsets(reader, topic, partition), default=state.next_offset)
        if below > routed_below:
            # A route has not copied these deletions yet. If they expired, its target would keep the deleted
            # keys forever.
            break
        expired_below, waited_us = below, max(waited_us, overdue_us)
    if clean_below < state.next_offset:
        first = partitions.require_row(reader, topic_id, partition, clean_below)
        old_us = now_us - 1_000 * topic.compact_after_ms
        if (overdue_us := old_us - partitions.appended_by(reader, state, first)) >= 0:
            found = partitions.offset_at_time(reader, topic_id, partition, old_us + 1, "append")
            old_below, waited_us = max(found, clean_below), max(waited_us, overdue_us)
    if old_below == clean_below and not expired_below:
        return None
    left = clean_below - state.start_offset - state.rewrites.removed
    is_due = 2 * (old_below - clean_below) >= left or waited_us >= left * _WAIT_PER_RECORD_US
    return Plan(topic, partition, clean_below, old_below, expired_below, is_due)


def _route_offsets(reader: Reader, topic: TopicRow, partition: int) -> Iterator[int]:
    """Yield the next offset of each route that copies a partition into a compacted topic."""
    for route in scan_routes(reader):
        target = topics.find(reader, route.definition.target) if route.reads(topic.name) else None
        if target is not None and target.compact_after_ms:
            yield offsets_of(reader, route.name, topic)[partition]
