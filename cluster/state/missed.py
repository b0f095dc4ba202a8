"""Counts the records that retention or the deletion of a topic removes before a group has settled them.

No single log entry reads all groups. A trim names the groups that were behind when it was planned, and
``note_move`` remembers those that got a position since. A deleted topic keeps its rows until bounded steps
have counted for every group.
"""

from __future__ import annotations

from functools import cache

from msgspec.structs import replace

from holdfast.cluster.names import is_hidden
from holdfast.cluster.results import SameRetries
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.group_positions import floors_of, indexed_start
from holdfast.cluster.state.group_view import stored
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.replay_view import unsettled_between
from holdfast.common.feature_levels import DELETED_NAMES, MISSED
from holdfast.errors import FencedError
from holdfast.storage import archive, cursors, groups, partitions, topics
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.cursors import Deletion
from holdfast.storage.groups import GroupRow
from holdfast.storage.port import Reader, Writer
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2


def note_move(context: EntryContext, group: str) -> None:
    """Remember that a group may now need records that it did not need before."""
    if context.level >= MISSED.level:
        cursors.add_move(context.w, group)


def split_trim(trim: log_pb2.TrimOp, max_groups: int = StateLimits().scan_rows) -> list[log_pb2.Op]:
    """Split a trim into operations that name at most ``max_groups`` each. Only the last one drops batches.

    If the last operation fails, the next plan counts the earlier operations' losses again. The count is then
    too high, but no loss is hidden.
    """
    ops = []
    for at in range(0, max(len(trim.groups_behind), 1), max_groups):
        op = log_pb2.Op(trim=trim)
        op.trim.groups_behind[:] = trim.groups_behind[at : at + max_groups]
        ops.append(op)
    for op in ops[:-1]:
        op.trim.count_only, op.trim.next_move = True, 0
    return ops


def count_trim(context: EntryContext, op: log_pb2.TrimOp, topic: TopicRow, start: int) -> None:
    """Count the unsettled records that each group loses to a trim. The partition begins at ``start``.

    Raises:
        FencedError: too many groups have moved since the plan; nothing was written.
    """
    w = context.w
    moved = cursors.moves_from(w, op.next_move) if op.next_move else []
    if moved is None:
        raise FencedError("too many groups were created or moved since this trim was planned")
    names = sorted({*op.groups_behind, *moved})
    batches = (
        partitions.batches_below(w, topic.id, op.partition, start, op.before_offset, context.limits.step_rows)
        if names
        else []
    )
    if not batches:
        return
    end = batches[-1].next_offset

    @cache
    def records_from(first: int) -> int:
        """Count the dropped records from an offset on, without those that were compacted or erased."""
        return sum(_records_from(each, first) for each in batches)

    for name in names:
        if (row := _visible_group(w, name)) is not None:
            for number, floor in floors_of(w, name, row, topic, [op.partition], indexed_start):
                first = max(floor, start)
                count = min(unsettled_between(w, name, (topic.id, number), first, end), records_from(first))
                _add(w, name, row, count, topic.name, context.time_us)


def _records_from(row: IndexRow, first: int) -> int:
    """Count a row's records from an offset on. Inside an archived chunk, the count is an upper bound."""
    skip = max(first - row.base_offset, 0)
    if row.is_gap:
        return max(row.count - skip, 0)
    return min(max(row.count - skip, 0) - (row.removed >> skip).bit_count(), row.count - row.removed_count)


def note_deletion(context: EntryContext, topic: TopicRow) -> None:
    """Start counting the unsettled records that groups lose with a topic that is being deleted."""
    if context.level >= MISSED.level:
        cursors.set_deletion(context.w, topic.id, Deletion(topic.name, context.time_us, after=""))
    if context.level >= DELETED_NAMES.level:
        records = sum(state.next_offset for _, _, state in partitions.scan_states(context.w, topic.id))
        # An empty topic needs no note, unless an earlier topic of this name has left one. That note's name is
        # now unused again, and ``note_deleted`` enforces the limit on the notes of unused names.
        if records or any(topics.deleted(context.w, topic.name)):
            topics.note_deleted(context.w, topic.name, context.index, records)


def count_deletion(context: EntryContext, topic_id: int) -> bool:
    """Count a deleted topic's missed records for the next groups. Return True after the last group."""
    w, budget = context.w, context.limits.scan_rows
    deletion = cursors.deletion(w, topic_id)
    if deletion is None:
        return True
    states = {number: state for _, number, state in partitions.scan_states(w, topic_id)}
    # The topic's row is already deleted. A stand-in suffices, because positions depend only on the id and the
    # name.
    topic = TopicRow(topic_id, deletion.topic, len(states), 0, 0, 0, 0)
    kept = {n: state.next_offset - state.start_offset - state.rewrites.removed for n, state in states.items()}
    for gap in archive.scan_gaps(w, topic_id):
        kept[gap.partition] += gap.end - gap.first
    filled = [number for number, records in kept.items() if records]
    for name in groups.list_groups(w, deletion.after, budget) if filled else ():
        row = _visible_group(w, name)
        if row is not None and stored(row).created_at_us <= deletion.at_us:
            count = 0
            for number, floor in floors_of(w, name, row, topic, filled, indexed_start):
                first, end = max(floor, states[number].start_offset), states[number].next_offset
                count += min(unsettled_between(w, name, (topic_id, number), first, end), kept[number])
                budget -= 1
            _add(w, name, row, count, topic.name, deletion.at_us)
        budget -= 1
        if budget <= 0:
            cursors.set_deletion(w, topic_id, deletion._replace(after=name))
            return False
    cursors.set_deletion(w, topic_id, None)
    return True


def count_gap(context: EntryContext, group: str, topic: TopicRow, count: int) -> None:
    """Count as missed the offsets of a gap in the archive that a group has just passed."""
    if (row := _visible_group(context.w, group)) is not None:
        _add(context.w, group, row, count, topic.name, context.time_us)
        # Make the coordinator read the group's row again, so that it warns the members of the missed records.
        context.groups_changed.add(SameRetries(group))


def _visible_group(r: Reader, name: str) -> GroupRow | None:
    return None if is_hidden(name) else groups.read(r, name)


def _add(w: Writer, group: str, row: GroupRow, count: int, topic: str, at_us: int) -> None:
    if count:
        about = stored(row)
        about.missed_records.count += count
        about.missed_records.last_topic = topic
        about.missed_records.last_at_us = at_us
        groups.write(w, group, replace(row, definition=about.SerializeToString(deterministic=True)))
