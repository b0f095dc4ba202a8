"""Applies CommitOffsetsOp, which stores all of a group's offsets or none."""

from __future__ import annotations

from holdfast.cluster.names import check_name
from holdfast.cluster.state.catalog import check_partition, partition_state
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.events import GroupCreated
from holdfast.cluster.state.flow_checks import check_within
from holdfast.cluster.state.flow_rules import FlowEdit, check_room
from holdfast.cluster.state.missed import note_move
from holdfast.errors import FencedError, InvalidArgumentError, LimitExceededError
from holdfast.storage import groups
from holdfast.v1 import log_pb2


def commit_offsets(context: EntryContext, op: log_pb2.CommitOffsetsOp) -> log_pb2.OpResult:
    """Move a group's offsets forward. The first commit creates the group.

    An offset below the committed one is ignored, because commits may arrive out of order. A commit from
    before a seek would undo the seek, so a commit without the seek's fence is refused.

    Raises:
        HoldfastError: refused, nothing was written.
    """
    w, limits = context.w, context.limits
    group = check_name(op.group, what="group", field="group")
    edits: dict[tuple[int, int], FlowEdit] = {}
    for wanted in op.offsets:
        key = (wanted.topic_id, wanted.partition)
        edit = edits.get(key)
        if edit is None:
            edit = edits[key] = _open(context, group, *key)
        if edit.row.fence and wanted.fence != edit.row.fence:
            raise FencedError(
                f"a seek has moved group {group!r} in {edit.topic.name!r} partition {wanted.partition}",
                metadata={"topic": edit.topic.name, "partition": str(wanted.partition)},
            )
        if wanted.offset < 0:
            raise InvalidArgumentError("an offset must not be negative", metadata={"field": "offsets"})
        check_within(edit.topic, edit.partition, edit.state, wanted.offset)
        edit.raise_floor(wanted.offset)
    for edit in edits.values():
        edit.close()
    check_room(context, edits.values())
    if op.offsets and not groups.exists(w, group):
        if groups.count(w) >= limits.max_groups:
            raise LimitExceededError(
                f"{limits.max_groups} consumer groups exist, which is the limit",
                metadata={"limit": str(limits.max_groups)},
            )
        context.emit(GroupCreated(group))
    if any(edit.new_offsets for edit in edits.values()):
        note_move(context, group)
    for edit in edits.values():
        edit.write()
    return log_pb2.OpResult()


def _open(context: EntryContext, group: str, topic_id: int, partition: int) -> FlowEdit:
    topic = context.catalog.topic(context.w, topic_id)
    check_partition(topic, partition)
    return FlowEdit(context, group, topic, partition, partition_state(context.w, topic, partition))
