"""Reloads only the records that an operator has retried, dead-lettered or discarded.

A reload of the whole group reads all its retries. After each step of ``retry --all``, that would take
quadratic time on the event loop.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast.cluster.results import NamedRecords
from holdfast.common.offset_runs import Range, ranges_from
from holdfast.storage import acks, flow_keys, flows, groups, retries
from holdfast.storage.bits import CHUNK_BITS
from holdfast.storage.port import Reader
from holdfast.storage.retries import RetryRow


class StoredRecords(NamedTuple):
    """Holds a group's stored position in one partition, and the state of some records above its floor."""

    floor: int
    fence: int
    settled: list[Range]
    retries: list[tuple[int, RetryRow]]


def read_records(reader: Reader, named: NamedRecords) -> StoredRecords | None:
    """Read the rows of the named records, or return None if the group has no position in their partition."""
    flow_id = named.group, named.topic_id, named.partition
    floor = groups.committed(reader, *flow_id)
    if floor is None:
        return None
    key, offsets = flow_keys.flow_key(*flow_id), [offset for offset in named.offsets if offset >= floor]
    chunks = {chunk: acks.read(reader, key, chunk) for chunk in {at // CHUNK_BITS for at in offsets}}
    settled: list[int] = []
    failed: list[tuple[int, RetryRow]] = []
    for offset in offsets:
        chunk, bit = divmod(offset, CHUNK_BITS)
        if chunks[chunk] >> bit & 1:
            settled.append(offset)
        elif (row := retries.read(reader, key, offset)) is not None:
            failed.append((offset, row))
    return StoredRecords(floor, flows.read(reader, *flow_id).fence, ranges_from(settled), failed)
