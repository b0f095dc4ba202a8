"""Counts why records were settled, in the operation that settles them.

A leader repeats an operation whose outcome is unknown. So an operation names the records to count, and only
those count that were not settled before.
"""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.flow_rules import FlowEdit
from holdfast.cluster.state.group_view import stored
from holdfast.storage import bits, groups
from holdfast.v1 import log_pb2


def count_tallies(edit: FlowEdit, wanted: log_pb2.FlowSettle, counts: Counter[int]) -> None:
    """Add a flow's records to the counts of their tallies. Call this before the edit settles anything."""
    for each in wanted.tallies:
        value = bits.unpack(each.bits)
        if each.tally == log_pb2.TALLY_HANDLED:
            edit.note_outcome(bits.ranges_of(each.chunk, value), handled=True)
        else:
            counts[each.tally] += edit.count_unsettled(each.chunk, value)


def store_tallies(context: EntryContext, op: log_pb2.SettleOp, counts: Counter[int]) -> None:
    """Add the counts of an operation to its group's row."""
    row = groups.read(context.w, op.group) if any(counts.values()) else None
    if row is None:
        return
    about = stored(row)
    failed = counts[log_pb2.TALLY_FILTER_ERROR]
    if failed and op.filter_failure.where == about.definition.where:
        about.filter_errors.count += failed
        about.filter_errors.last_error = op.filter_failure.last_error
        about.filter_errors.last_error_at_us = context.time_us
    groups.write(context.w, op.group, replace(row, definition=about.SerializeToString(deterministic=True)))
