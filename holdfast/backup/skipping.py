"""Turns the archived records that a backup has lost into gaps of the restored data."""

from __future__ import annotations

from collections import defaultdict

from holdfast.backup.archived_chunks import ArchivedChunks
from holdfast.backup.offline_log import OfflineLog
from holdfast.client.model.archive import ArchiveGap
from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.archive_losses import forget_op
from holdfast.cluster.state.archive_ops import MAX_BATCHES
from holdfast.common.feature_levels import LOSSES
from holdfast.storage import archive, topics
from holdfast.storage.batch_rows import ChunkRow
from holdfast.storage.port import Store


def give_up_damaged(store: Store, source: ArchivedChunks, node_id: str, time_us: int) -> list[ArchiveGap]:
    """Give up each chunk that is missing or damaged in the backup, and return the gaps.

    Raises:
        HoldfastError: a file of the backup cannot be read. That does not prove it to be damaged.
    """
    log, gaps = OfflineLog(store, time_us), []
    for topic in list(topics.scan(store.writer())):
        by_object: defaultdict[int, list[ChunkRow]] = defaultdict(list)
        for chunk in archive.scan_chunks(store.writer(), topic.id):
            by_object[chunk.object_number].append(chunk)
        lost = [chunk for wanted in by_object.values() for chunk in source.damaged(wanted)]
        for at in range(0, len(lost), MAX_BATCHES):
            log.raise_level(LOSSES.level, node_id)
            log.apply(encode_op(forget_op(lost[at : at + MAX_BATCHES])))
        gaps += [ArchiveGap(topic.name, c.partition, c.base_offset, c.next_offset, time_us) for c in lost]
    return sorted(gaps)
