"""Reads one flow's records during a fetch, and has those skipped that are not to be delivered."""

from __future__ import annotations

from holdfast.cluster.delivery.fetching.draft import MOST_LOOKED_AT, Draft
from holdfast.cluster.delivery.log.batch_cache import Columns
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.storage import partitions
from holdfast.storage.partitions import PartitionState

#: Read ahead and join small batches up to this many records, even if the member has fewer credits.
_MIN_AHEAD = 32


class FlowReader:
    """Reads the batches of a flow for one member.

    Attributes:
        end: the offset at which the flow's log ends.
        is_judging: the flow's records are checked for skipping before the cursor passes them.
    """

    def __init__(self, draft: Draft, flow: Flow, state: PartitionState) -> None:
        self.draft, self.flow = draft, flow
        self.holder, self.lease, self.stamp_us = draft.holder, draft.lease, draft.stamp_us
        self.end = min(state.next_offset, flow.stop)
        self.is_judging = draft.group.skips.judges(flow, state)

    def columns(self, offset: int) -> Columns:
        """Return the decoded batch that holds a record.

        Raises:
            DamagedRowError: the batch is damaged.
        """
        draft, flow = self.draft, self.flow
        if not self.holder.whole_only:
            # Read ahead only from the cursor on. Records below the cursor are redelivered one by one, so
            # their neighbours are not needed.
            ahead = max(draft.allowance, _MIN_AHEAD) if offset >= flow.cursor else 0
            return draft.cache.at(draft.reader, *flow.key, offset, ahead)
        columns = draft.cache.at(draft.reader, *flow.key, offset)
        if columns.is_joined:
            columns = draft.unjoined.at(draft.reader, *flow.key, offset)
        if columns not in draft.stored:
            draft.stored[columns] = partitions.read_batch(draft.reader, columns.row, verify=True)
        return columns

    def next_unread(self) -> tuple[Columns, int] | None:
        """Return the batch at the cursor, and the offset to which the cursor may go; None if it must stay."""
        flow = self.flow
        while self.draft.looks_left > 0:
            at, room = flow.cursor, flow.room
            flow.at_end = at >= self.end
            if flow.at_end or room <= 0:
                break
            # A redriven copy or a nested dead letter may have to be skipped even in a group without a filter.
            self.is_judging = self.is_judging or self.columns(at).may_be_skipped
            if not self.is_judging or at < flow.judged:
                columns = self.columns(at)
                stop = min(columns.end, at + room, at + MOST_LOOKED_AT)
                return columns, min(stop, flow.judged) if self.is_judging else stop
            if not self.judge():
                break
        return None

    def judge(self) -> bool:
        """Decide which records at the cursor are skipped; return False if that has to wait."""
        draft = self.draft
        cost = draft.group.skips.judge_next(draft.reader, self.flow, draft.now)
        if cost is None:
            draft.fetched.needs_budget, draft.looks_left = True, 0
            return False
        draft.looks_left -= cost
        return cost > 0
