"""Applies PutGroupOp and DeleteGroupOp, which create, redefine and delete groups."""

from __future__ import annotations

from itertools import islice

from holdfast.cluster import group_definition
from holdfast.cluster.group_definition import Definition
from holdfast.cluster.names import check_group_name
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.events import GroupCreated, GroupDeleted
from holdfast.cluster.state.group_view import definition_of, group_message, stored, unknown_group
from holdfast.cluster.state.missed import note_move
from holdfast.cluster.state.replay_ops import check_deletable, follow_definition
from holdfast.cluster.state.route_circles import check_group_closes_no_circle
from holdfast.cluster.state.seek import clear_flow
from holdfast.common.feature_levels import CAVEATS, REVISIONS
from holdfast.errors import (
    FailedPreconditionError,
    GroupConflictError,
    InvalidArgumentError,
    LimitExceededError,
    UnknownTopicError,
)
from holdfast.storage import flow_keys, flows, groups, topics
from holdfast.storage.groups import GroupRow
from holdfast.storage.port import Reader, Table, Writer
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2

#: The bytes that a dead letter may add to its record, for headers with its origin and its errors.
DEAD_LETTER_ROOM = 16 << 10


def put_group(context: EntryContext, op: log_pb2.PutGroupOp) -> log_pb2.OpResult:
    """Create or redefine a group. The group keeps its state in all partitions.

    A subscription without a definition (``implicit``) never replaces an explicit definition. A definition
    that omits the filter keeps the group's filter.

    Raises:
        HoldfastError: the operation was refused, and nothing was written.
    """
    w, name = context.w, check_group_name(op.group)
    row = groups.read(w, name)
    has = None if row is None else definition_of(row)
    wanted = group_definition.check(group_definition.keeping_filter(op.definition, has))
    check_dead_letter_topic(w, wanted)
    about = stored(row or GroupRow())
    # A write that changes nothing is never a conflict, because it may be a retry after a lost answer.
    if op.HasField("replaces") and op.replaces != about.revision and wanted != has:
        raise GroupConflictError(
            f"somebody has changed group {name!r} since it was read; read it again, and repeat the change",
            metadata={"field": "replaces", "group_has": str(about.revision), "asked": str(op.replaces)},
        )
    if row is None:
        _check_room(context)
        row = GroupRow()
        context.emit(GroupCreated(name))
    if has is not None:
        if op.implicit and not about.implicit:
            return _result(context, name)
        _check_change(context, op, about, wanted, has)
        if wanted == has and op.implicit == about.implicit:
            return _result(context, name)
        _note_changes(context, about, wanted, has)
    else:
        about.created_at_us = context.time_us
    check_group_closes_no_circle(w, name, wanted)
    about.definition.CopyFrom(group_definition.to_message(wanted))
    about.implicit = op.implicit
    generation = max(row.generation + 1, context.index)
    if context.level >= REVISIONS.level:
        about.revision = generation
    groups.write(w, name, GroupRow(row.held, generation, about.SerializeToString(deterministic=True)))
    context.groups_changed.add(name)
    note_move(context, name)
    follow_definition(context, about)
    return _result(context, name)


def delete_group(context: EntryContext, op: log_pb2.DeleteGroupOp) -> log_pb2.OpResult:
    """Delete a group and all it holds, at most ``step_rows`` rows of a table; the group itself goes last.

    As long as rows are left the result says ``more``: repeat the operation.

    Raises:
        HoldfastError: the operation was refused, and nothing was written.
    """
    w, step, name = context.w, context.limits.step_rows, check_group_name(op.group)
    if not groups.exists(w, name):
        raise unknown_group(name)
    prefix = flow_keys.group_prefix(name)
    if flow_keys.holds(w, Table.MEMBERS, prefix):
        raise FailedPreconditionError(
            f"group {name!r} has members, which would create it again; stop them first. A member that ended "
            "without leaving counts for delivery.rejoin_ms (1.5 s by default), a static member for its "
            "static_grace, and a caller of Receive for 10 s or until its lease ends. After a change of "
            "leader, these waits may begin only now, so try again",
            metadata={"group": name},
        )
    check_deletable(w, name)
    gone = _forget_flows(w, name, step) and groups.delete_group(w, name, step)
    context.groups_changed.add(name)
    if gone:
        context.emit(GroupDeleted(name))
    return log_pb2.OpResult(more=not gone)


def check_dead_letter_topic(r: Reader, definition: Definition, default_bytes: int = 0) -> None:
    """Check that the dead-letter topic exists, and accepts the group's largest records plus headers.

    Args:
        default_bytes: the record limit of a topic that sets none, or 0 if it is unknown. If neither the
            source nor the dead-letter topic sets a limit, the pair is accepted.

    Raises:
        UnknownTopicError, InvalidArgumentError: field ``dead_letter_topic``.
    """
    name = definition.dead_letter_topic
    if not name:
        return
    dead = topics.find(r, name)
    if dead is None:
        raise UnknownTopicError(
            f"no topic {name!r} to take dead letters; create it first",
            metadata={"field": "dead_letter_topic", "topic": name},
        )
    for source in topics.scan_by_name(r):
        if definition.reads(source.name):
            _check_room_for(source, dead, default_bytes)


def _forget_flows(w: Writer, group: str, step: int) -> bool:
    """Delete a group's flows, acks and retries in steps of ``step`` rows. Return True when done.

    Flows are cleared one at a time, and each flow's own row is deleted last, because members may join
    before the next step and rely on the counts in that row.
    """
    left = step
    held = list(islice(flows.scan(w, group), step))
    for topic_id, partition, _ in held:
        # Skip ``clear_flow`` for a deleted topic, because no member relies on that topic's counts.
        if topics.read(w, topic_id) is not None:
            left -= clear_flow(w, group, topic_id, partition, left)
            if left <= 0:
                return False
        flows.write(w, group, topic_id, partition, flows.EMPTY)
    # Delete the remaining retries and acks: those of deleted topics, and those below committed offsets.
    prefix = flow_keys.group_prefix(group)
    rest = [flow_keys.drop(w, table, prefix, step) < step for table in (Table.RETRIES, Table.ACKS)]
    return len(held) < step and all(rest)


def _check_room_for(source: TopicRow, dead: TopicRow, default_bytes: int) -> None:
    if not source.max_record_bytes and not dead.max_record_bytes:
        return
    largest = source.max_record_bytes or default_bytes
    room = dead.max_record_bytes or default_bytes
    if largest and room and room < largest + DEAD_LETTER_ROOM:
        raise InvalidArgumentError(
            f"dead_letter_topic {dead.name!r} takes records of {room} bytes; those of {source.name!r} may "
            f"have {largest}, and {DEAD_LETTER_ROOM} more as dead letters: raise its max_record_bytes",
            metadata={"field": "dead_letter_topic", "topic": dead.name, "source": source.name},
        )


def _check_change(
    context: EntryContext,
    op: log_pb2.PutGroupOp,
    about: log_pb2.GroupRow,
    wanted: Definition,
    has: Definition,
) -> None:
    """Check that the group's definition may change from ``has`` to ``wanted``.

    Raises:
        GroupConflictError: a fixed setting differs, or any setting differs with ``create_only``.
    """
    if op.create_only:
        error = group_definition.difference(wanted, has)
    elif about.implicit and not flow_keys.holds(context.w, Table.MEMBERS, flow_keys.group_prefix(op.group)):
        # Allow any change: a subscription created this definition, and no member is left to rely on it.
        error = None
    else:
        error = group_definition.fixed_conflict(wanted, has)
    if error is not None:
        raise error


def _note_changes(
    context: EntryContext, about: log_pb2.GroupRow, wanted: Definition, has: Definition
) -> None:
    """Record changes of the definition, because earlier records were handled under the old settings."""
    if context.level < CAVEATS.level:
        return
    if wanted.where != has.where:
        about.filter_changed_at = context.index
        about.ClearField("filter_errors")
    if has.dead_letter_topic not in ("", wanted.dead_letter_topic):
        about.dead_letter_changed_at = context.index


def _check_room(context: EntryContext) -> None:
    most = context.limits.max_groups
    if groups.count(context.w) >= most:
        raise LimitExceededError(
            f"{most} consumer groups exist, which is the limit; delete one", metadata={"limit": str(most)}
        )


def _result(context: EntryContext, name: str) -> log_pb2.OpResult:
    return log_pb2.OpResult(group=group_message(context.w, name, members=False, partitions=False))
