"""Holds a delivery while it is put together: its records, and what is left of its bytes and its time."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property

from holdfast.cluster.delivery.fetching.delivering import Delivering
from holdfast.cluster.delivery.fetching.fetched import Fetched, as_slices, cut
from holdfast.cluster.delivery.log.batch_cache import BatchCache, Columns
from holdfast.cluster.delivery.partition.fetch import Pick
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.leases import Holder
from holdfast.storage.port import Reader

#: How many records one fetch may pass over before it lets other tasks run.
MOST_LOOKED_AT = 16_384


@dataclass(eq=False)
class Draft:
    """Collects the records of one call of ``next_delivery``.

    Attributes:
        room: the message's limit in bytes.
        lingered: the deadline of a batch that already waits for credits, if there is one.
        allowance: how many more records may be leased, by the member's credits and all limits.
        looks_left: how many more records may be passed over.
        retries: the leased retries, which will be packed together with their flow's first attempts.
        stored: the stored batches of the picked records, for a client that cannot read sparse batches.
        came_to_due: the cursor has reached a failed record that is due.
        has_more: some records must wait, because retries fill their flow's part of the delivery.
    """

    reader: Reader
    group: Delivering
    holder: Holder
    cache: BatchCache
    room: int
    now: float
    stamp_us: int
    lingered: float | None
    allowance: int
    fetched: Fetched = field(default_factory=Fetched)
    looks_left: int = MOST_LOOKED_AT
    retries: dict[Flow, list[Pick]] = field(default_factory=dict)
    stored: dict[Columns, bytes] = field(default_factory=dict)
    came_to_due: bool = False
    has_more: bool = False

    def __post_init__(self) -> None:
        holder = self.holder
        self.lease = holder.lease + 1
        #: This is a slot's share of the member's prefetch.
        self.per_slot = (self.allowance + holder.in_flight) // holder.concurrency

    @property
    def bytes_left(self) -> int:
        """Return how many bytes of the message are left."""
        return self.room - self.fetched.bytes

    @property
    def is_empty(self) -> bool:
        """Tell whether nothing is leased yet, so that an error may still end the fetch."""
        return not self.fetched.records and not self.retries

    @cached_property
    def unjoined(self) -> BatchCache:
        """Return a cache without joined batches, for a client that takes only stored ones."""
        return BatchCache()

    def spend(self, records: int) -> None:
        """Count leased records."""
        self.allowance -= records
        self.holder.credits -= records

    def reserve(self, flow: Flow, pick: Pick) -> None:
        """Keep a leased record that has failed before, to pack it with the others of its flow."""
        offset, columns = pick
        self.retries.setdefault(flow, []).append(pick)
        self.room -= columns.row.length if self.holder.whole_only else columns.size_of(offset - columns.base)
        self.spend(1)
        self.fetched.retries += 1

    def pack(self, flow: Flow, picks: list[Pick]) -> None:
        """Add leased records of a flow to the delivery, together with the flow's retries."""
        picks += self.retries.pop(flow, ())
        if self.holder.whole_only:
            self.fetched.add_whole(flow, as_slices(picks, self.stored))
        else:
            self.fetched.add_sparse(cut(flow, picks))

    def finish(self) -> Fetched | None:
        """Note the delivery with its holder, and return it; None if there is nothing to send or to scan."""
        for flow in list(self.retries):
            self.pack(flow, [])
        fetched, holder = self.fetched, self.holder
        if not fetched.records:
            return fetched if self.came_to_due or self.looks_left <= 0 else None
        if fetched.spent:
            holder.handouts.last_outcome = self.now
        else:
            holder.lease = fetched.lease = self.lease
            holder.load.sent(fetched.records, fetched.bytes)
            holder.share.sent += fetched.records
            # A handler that resumes must begin its batch at once. While the batch waited for more records, a
            # retry would take the free slot, and might hang again.
            fetched.has_backlog |= holder.share.has_paused
            holder.share.has_paused = False
            holder.handouts.note(fetched.lease, self.now)
            if longest := self.group.definition.max_lease_ms:
                holder.note_lease(fetched.lease, self.now, longest / 1_000, self.group.owned_partitions)
                holder.note_parts(fetched.lease, [flow.key for flow in fetched.flows])
        return fetched
