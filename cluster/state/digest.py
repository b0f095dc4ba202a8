"""Answers GetDigest with the digests of partitions, which are equal on replicas that agree."""

from __future__ import annotations

from holdfast.cluster.state.catalog import partition_state
from holdfast.errors import UnknownTopicError
from holdfast.storage import topics
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.digests import digest_before
from holdfast.storage.partitions import PartitionState, scan_states
from holdfast.storage.port import Reader
from holdfast.v1 import cluster_pb2


def read_digests(r: Reader, topic: str = "") -> list[cluster_pb2.PartitionDigest]:
    """Return the digest of each partition of a topic, or of all topics if ``topic`` is empty.

    A digest chains every batch ever appended: what retention has dropped since
    does not change it. Neither do compaction and erase, which a second digest chains.

    Raises:
        UnknownTopicError: no topic of this name.
        StorageError: a partition's row is missing.
    """
    if topic:
        row = topics.find(r, topic)
        if row is None:
            raise UnknownTopicError(f"no topic {topic!r}", metadata={"topic": topic})
        rows = [row]
    else:
        rows = list(topics.scan_by_name(r))
    digests = []
    for row in rows:
        for partition in range(row.partitions):
            state = partition_state(r, row, partition)
            digests.append(
                cluster_pb2.PartitionDigest(
                    topic=row.name,
                    partition=partition,
                    start_offset=state.start_offset,
                    end_offset=state.next_offset,
                    digest=state.digest,
                    digest_before=_before(r, row.id, partition, state),
                    rewrite_digest=state.rewrites.digest,
                    rewritten_at=state.rewrites.changed_at,
                )
            )
    return digests


def _before(r: Reader, topic_id: int, partition: int, state: PartitionState) -> bytes:
    try:
        return digest_before(r, topic_id, partition, state)
    except DamagedRowError:
        return b""  # The digest is unknown until the damaged index row is repaired.


def live_states(r: Reader) -> list[PartitionState]:
    """Return the states of all partitions, except those of deleted topics that are not purged yet."""
    return [state for topic in topics.scan(r) for _, _, state in scan_states(r, topic.id)]
