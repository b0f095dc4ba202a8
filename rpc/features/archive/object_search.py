"""Removes an erasure's records from the archive object by object, so that it downloads each object once.

An object holds chunks of many partitions, and ``Search`` goes through one partition after the other. So this
search runs first. ``Search`` then passes over the chunks that are done, and still covers all others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from holdfast.cluster.erasure.object_order import ObjectOrder
from holdfast.cluster.erasure.search import Search
from holdfast.cluster.state.archive_ops import store_op
from holdfast.errors import FailedPreconditionError
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.archive.purging import download_together
from holdfast.rpc.runtime.chunk_cache import FETCH_TIMEOUT_S
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.runtime.steps import Pace
from holdfast.storage import archive, chunks, views
from holdfast.storage.chunks import DamagedChunkError, Packed


class ObjectSearch:
    """Searches the objects of one erasure. Only this leader knows how far the search has come.

    Args:
        report: is given each step that was stored.
    """

    def __init__(self, node: Node, number: int, pace: Pace, report: Callable[[Search], None]) -> None:
        self._node, self._number, self._pace, self._report = node, number, pace, report
        self.order = ObjectOrder(number)

    async def advance(self, term: int) -> bool:
        """Search the next few objects, and tell whether there were any. It can be repeated after an error."""
        node = self._node
        if node[Archive].location() is None or not (objects := await node[Archive].scan(self.order.upcoming)):
            return False
        async with asyncio.timeout(FETCH_TIMEOUT_S):
            downloads = (download_together(node, each) for each in objects)
            contents = await asyncio.gather(*downloads, return_exceptions=True)
        for rows, content in zip(objects, contents, strict=True):
            if isinstance(content, list):
                await self._erase_from(content, term)
            elif not isinstance(content, DamagedChunkError):
                raise content
            self.order.move_past(rows, searched=isinstance(content, list))
            node.purged_objects += 1
        return True

    async def _erase_from(self, content: list[Packed], term: int) -> None:
        """Store a step that leaves the cursor alone, and replaces the object if it has bytes that must go."""
        node, old = self._node, [each.chunk for each in content]
        search = node[Archive].query(lambda r: Search.of_stored(r, self._number))
        for each in content:
            await self._search_chunk(search, each)
        holder = node[Archive].query(lambda r: archive.read_object(r, old[0].object_number))
        if search.chunks or (holder is not None and holder.has_waste):
            changed = dict(
                zip(search.chunks.replaced, await asyncio.to_thread(search.chunks.pack), strict=True)
            )
            async with node[Archive].new_object(old[0].topic_id) as target:
                new = await node[Archive].upload(target, [changed.get(each.chunk, each) for each in content])
                search.step.swap.CopyFrom(store_op(new, sum(chunk.length for chunk in new), old))
                await node.steps.commit(search.encode(node.clock.wall_us()), term)
        else:
            await node.steps.commit(search.encode(node.clock.wall_us()), term)
        self._report(search)

    async def _search_chunk(self, search: Search, packed: Packed) -> None:
        node, rows = self._node, await asyncio.to_thread(chunks.unpack, packed.chunk, packed.data)
        rest, done = iter(rows), False
        while not done:
            began = node.clock.monotonic()
            with node.store.read() as reader:
                if not archive.is_current(reader, packed.chunk):
                    raise FailedPreconditionError(f"{packed.chunk} were trimmed or replaced meanwhile")
                done = search.advance_through(views.with_chunks(views.waiting(reader), lambda _: rows), rest)
            await asyncio.sleep(self._pace.rest_after(node.clock.monotonic() - began))
