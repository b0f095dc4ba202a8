"""Deletes the bytes of erased records from the archive, before an erasure finishes.

An object never changes, so it keeps the chunks that were swapped, trimmed by retention or never committed.
No search sees these chunks, and any of them may hold an erased key. A purge therefore moves the other chunks
of such an object to a new object, and deletes the old one.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection
from itertools import islice

from holdfast.cluster.archive.ownership import topic_of
from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.archive_ops import MAX_BATCHES, store_op
from holdfast.errors import FailedPreconditionError, UnavailableError
from holdfast.rpc.services.common.node import Node
from holdfast.storage import archive, topics
from holdfast.storage.archive import ObjectRow
from holdfast.storage.chunks import Packed
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2

#: The number of rows that one read covers before other tasks get the event loop.
_PAGE_ROWS = 1_000

#: The partition and the base offset of a chunk.
_Place = tuple[int, int]


def uses_archive(r: Reader, topic_ids: Collection[int]) -> bool:
    """Tell whether the archive may hold bytes of these topics."""
    if archive.read_location(r) is None:
        return False
    existing = (topic for topic_id in topic_ids if (topic := topics.read(r, topic_id)) is not None)
    return (
        any(topic.archive_after_ms for topic in existing)
        or any(archive.totals(r, topic_id).stored for topic_id in topic_ids)
        or any(each.topic_id in topic_ids for each in archive.unsettled_objects(r))
    )


async def purge(node: Node, topic_ids: Collection[int], clean_from: int) -> None:
    """Delete all bytes of these topics from the archive that no chunk's row refers to.

    Args:
        clean_from: the objects from this number on were opened after the erasure's last change.

    Raises:
        UnavailableError: the archive cannot be reached, an upload may still arrive, or a member or another
            history may need an object.
        FailedPreconditionError: a chunk has changed meanwhile; call this function again.
        DamagedChunkError: a chunk that has to be moved is missing or damaged.
    """
    # This waits for a running upload, which may have read its batches before the erasure changed them.
    await node.archive.cleaner.collect(at_once=topic_ids)
    wasteful = await _objects_with_waste(node, topic_ids)
    for topic_id in sorted({each.topic_id for each in wasteful.values() if each.used}):
        for places in await _places_by_object(node, topic_id, wasteful):
            for at in range(0, len(places), MAX_BATCHES):
                await _move(node, topic_id, places[at : at + MAX_BATCHES])
    arriving = await node.archive.cleaner.collect(at_once=topic_ids)
    with node.store.read() as reader:
        left = [row for number in wasteful if (row := archive.read_object(reader, number)) is not None]
    if any(each.used for each in left):
        raise FailedPreconditionError("a topic was deleted while its archived records were being moved")
    if any(each.number in arriving and each.number < clean_from for each in left):
        raise UnavailableError(
            "an interrupted upload with these records may still reach the archive; the leader deletes it "
            f"within {node.archive.cleaner.late_upload_s:.0f} seconds"
        )
    kept = [each.name for each in left if each.number not in arriving]
    if kept:
        raise UnavailableError(
            f"the archive's object {kept[0]} may hold erased records, but it belongs to the cluster "
            "from before a promotion or recovery. If the brokers of that cluster are gone for good, and you "
            "have exported their lost records, run `holdfast archive set LOCATION --take-over`; "
            "never do that in a rehearsal"
        )
    if unknown := [name for name in await node.archive.cleaner.find_unknown() if topic_of(name) in topic_ids]:
        raise UnavailableError(
            f"the archive's object {unknown[0]} may hold erased records, but this cluster does not know it; "
            "run `holdfast archive unknown --delete`"
        )


async def _objects_with_waste(node: Node, topic_ids: Collection[int]) -> dict[int, ObjectRow]:
    found: dict[int, ObjectRow] = {}
    after = 0
    while True:
        with node.store.read() as reader:
            page = list(islice(archive.scan_objects(reader, after), _PAGE_ROWS))
        if not page:
            return found
        for each in page:
            # An object that is open now was begun after the erasure's last change.
            if each.topic_id in topic_ids and not each.is_open and (each.has_waste or each.is_dead):
                found[each.number] = each
        after = page[-1].number
        await asyncio.sleep(0)


async def _places_by_object(node: Node, topic_id: int, numbers: Collection[int]) -> list[list[_Place]]:
    """List the chunks of each of these objects."""
    with node.store.read() as reader:
        topic = topics.read(reader, topic_id)
    found: defaultdict[int, list[_Place]] = defaultdict(list)
    for partition in range(0 if topic is None else topic.partitions):
        offset = 0
        while True:
            with node.store.read() as reader:
                page = list(islice(archive.chunks_from(reader, topic_id, partition, offset), _PAGE_ROWS))
            if not page:
                break
            for chunk in page:
                if chunk.object_number in numbers:
                    found[chunk.object_number].append((partition, chunk.base_offset))
            offset = page[-1].next_offset
            await asyncio.sleep(0)
    return list(found.values())


async def _move(node: Node, topic_id: int, places: list[_Place]) -> None:
    """Copy chunks to a new object, except those that retention has dropped meanwhile."""
    with node.store.read() as reader:
        old = [chunk for place in places if (chunk := archive.chunk_at(reader, topic_id, *place))]
    if not old:
        return
    packed = [Packed(chunk, await node.archive.download(chunk)) for chunk in old]
    async with node.archive.new_object(topic_id) as target:
        new = await node.archive.upload(target, packed)
        op = store_op(new, sum(chunk.length for chunk in new), old)
        await node.steps.commit(encode_op(log_pb2.Op(store_chunks=op)))
    node.purged_objects += 1
