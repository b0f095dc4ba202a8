"""Judges retry rows for an erasure, because a handler's error often quotes the record that failed."""

from __future__ import annotations

from collections.abc import Container

from holdfast.storage import archive, flow_keys, partitions, retries, views
from holdfast.storage.port import Reader


def is_orphaned(r: Reader, key: bytes, topic_ids: Container[int]) -> bool:
    """Tell whether a retry row holds error texts of a record that is gone from one of these topics.

    Raises:
        DamagedRowError, NotLoadedError: as in ``Search.advance``.
    """
    _, topic_id, partition, _ = flow_keys.split(key)
    flow, offset = retries.split(key)
    if topic_id not in topic_ids or not _is_gone(r, topic_id, partition, offset):
        return False
    row = retries.read(r, flow, offset)
    return row is not None and row.has_texts


def next_key(key: bytes, topic_ids: Container[int]) -> bytes:
    """Return where the search goes on after a row. It skips a group's rows in any other topic at once."""
    home, topic_id, _, _ = flow_keys.split(key)
    return key + b"\0" if topic_id in topic_ids else flow_keys.topic_prefix(home, topic_id + 1)


def _is_gone(r: Reader, topic_id: int, partition: int, offset: int) -> bool:
    state = partitions.read_state(r, topic_id, partition)
    if state is None or offset < state.start_offset:
        return True
    if offset >= state.rewrites.removed_below:
        return False
    # A chunk from which nothing was removed needs no download.
    chunk = archive.chunk_at(r, topic_id, partition, offset)
    view = r if chunk is not None and chunk.removed else views.raising_outline(r)
    return partitions.require_row(view, topic_id, partition, offset).is_removed(offset)
