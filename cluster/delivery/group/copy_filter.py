"""Takes superseded copies out of a delivery and settles them; see ``dead_letters/superseded.py``."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from holdfast.cluster.delivery.dead_letters.superseded import COPY_MARK, is_superseded
from holdfast.cluster.delivery.events import CopiesSkipped
from holdfast.cluster.delivery.fetching.fetched import Fetched, Pick, Picked, cut
from holdfast.cluster.delivery.group.progress import Progress
from holdfast.cluster.delivery.group.state import GroupState
from holdfast.cluster.delivery.log.group_rows import Restart
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.log.offset_ranges import ranges_from
from holdfast.cluster.delivery.log.reading import Slice
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.leases import Holder
from holdfast.cluster.delivery.settling.settling import Settling
from holdfast.records import decode_batch
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader


class CopyFilter:
    """Filters deliveries after their records were leased, so that it works alike for every ordering."""

    def __init__(self, state: GroupState, settling: Settling, progress: Progress) -> None:
        self._state = state
        self._settling = settling
        self._progress = progress

    def apply(self, reader: Reader, holder: Holder, fetched: Fetched, now: float) -> Fetched:
        """Return a delivery without its superseded copies; the same object if it has none."""
        try:
            copies: dict[Flow, set[int]] = {}
            for flow, offset in self._find(reader, fetched):
                copies.setdefault(flow, set()).add(offset)
            if not copies:
                return fetched
            rest = self._without(reader, fetched, copies)
        except DamagedRowError as damage:
            # The records are leased already, and a duplicate is better than a delivery that is never sent.
            self._state.context.damaged(damage)
            return fetched
        for flow, offsets in copies.items():
            self._settle(flow, holder, sorted(offsets), now)
        return rest

    def _find(self, reader: Reader, fetched: Fetched) -> Iterator[tuple[Flow, int]]:
        """Yield the superseded copies. Only batches from before the partition's last restart are searched."""
        group, restart_of = self._state.name, self._restart_of
        for flow, slices in fetched.whole:
            restart_index = flow.restart.at
            for it in slices:
                if it.row.appended_at < restart_index and COPY_MARK in it.data:
                    batch = decode_batch(it.data)
                    for offset in range(it.first, it.last + 1) if batch.has_headers else ():
                        headers = batch.headers[offset - it.row.base_offset]
                        if is_superseded(reader, group, headers, it.row.appended_at, restart_of):
                            yield flow, offset
        for picked in fetched.sparse:
            restart_index = picked.flow.restart.at
            if restart_index and COPY_MARK in picked.batch:
                for offset, columns in self._picks(reader, picked):
                    headers = () if columns.headers is None else columns.headers[offset - columns.base]
                    at = columns.row.appended_at
                    if at < restart_index and is_superseded(reader, group, headers, at, restart_of):
                        yield picked.flow, offset

    def _restart_of(self, key: PartitionKey) -> Restart:
        """Return the last restart in a partition; none if the group does not read that partition now."""
        partition = self._state.partitions.get(key)
        return Restart() if partition is None else partition.flow.restart

    def _picks(self, reader: Reader, picked: Picked) -> list[Pick]:
        cache = self._state.context.cache
        return [(offset, cache.at(reader, *picked.flow.key, offset)) for offset in picked.offsets]

    def _without(self, reader: Reader, fetched: Fetched, copies: dict[Flow, set[int]]) -> Fetched:
        rest = Fetched(fetched.lease)
        for flow, slices in fetched.whole:
            if kept := list(chain.from_iterable(_split(it, copies.get(flow, set())) for it in slices)):
                rest.add_whole(flow, kept)
        for picked in fetched.sparse:
            if picked.flow not in copies:
                rest.add_sparse(picked)
            elif picks := [
                pick for pick in self._picks(reader, picked) if pick[0] not in copies[picked.flow]
            ]:
                rest.add_sparse(cut(picked.flow, picks))
        return rest

    def _settle(self, flow: Flow, holder: Holder, offsets: list[int], now: float) -> None:
        """Settle leased records as an ack would, and give the member its credits back."""
        settled = flow.settle(holder, 0, ranges_from(offsets)).settled
        holder.credits += len(offsets)
        floor = flow.window.floor
        self._settling.settle(flow.key, [(first, end) for first, end in settled if end > floor], now, None)
        if floor > flow.durable:
            self._settling.floor(flow.key, floor, now)
        self._progress.lease_ended(self._state.partitions.by_key[flow.key])
        self._state.context.tell(CopiesSkipped(self._state.name, flow.topic, flow.key[1], tuple(offsets)))


def _split(whole: Slice, left_out: set[int]) -> list[Slice]:
    """Return the parts of a slice that remain without some offsets."""
    kept = [offset for offset in range(whole.first, whole.last + 1) if offset not in left_out]
    return [Slice(whole.row, first, end - 1, whole.data) for first, end in ranges_from(kept)]
