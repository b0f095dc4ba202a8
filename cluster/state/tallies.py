"""Counts why records were settled, in the operation that settles them, and why records are delivered again.

A leader repeats an operation whose outcome is unknown. So an operation names the records to count, and only
those count that were not settled before.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.flow_rules import FlowEdit
from holdfast.cluster.state.group_view import stored
from holdfast.common.feature_levels import NESTED_LETTERS
from holdfast.storage import bits, groups, topics
from holdfast.v1 import groups_pb2, log_pb2

_MAX_COUNT = (1 << 64) - 1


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
    if (nested := counts[log_pb2.TALLY_NESTED_LETTER]) and context.level >= NESTED_LETTERS.level:
        about.skipped_letters.count += nested
        about.letter_skipped_at = context.index
        for flow in op.flows:
            has_nested = any(each.tally == log_pb2.TALLY_NESTED_LETTER for each in flow.tallies)
            if has_nested and (topic := topics.read(context.w, flow.topic_id)):
                about.skipped_letters.last_topic = topic.name
    groups.write(context.w, op.group, replace(row, definition=about.SerializeToString(deterministic=True)))


def store_redeliveries(context: EntryContext, group: str, counts: Sequence[groups_pb2.Redeliveries]) -> None:
    """Add counts of redeliveries to a group's row."""
    row = groups.read(context.w, group) if counts else None
    if row is None:
        return
    about = stored(row)
    for each in counts:
        known = next((it for it in about.redeliveries if it.cause == each.cause), None)
        total = about.redeliveries.add(cause=each.cause) if known is None else known
        total.count, total.last_at_us = min(total.count + each.count, _MAX_COUNT), context.time_us
    groups.write(context.w, group, replace(row, definition=about.SerializeToString(deterministic=True)))
