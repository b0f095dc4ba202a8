"""Sets, pauses and deletes schedules. The leader works out their ticks: no rule parses a cron expression."""

from __future__ import annotations

from holdfast.cluster.names import check_name
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.delays import TIMERS_CHANGED
from holdfast.errors import (
    FailedPreconditionError,
    InvalidArgumentError,
    LimitExceededError,
    UnavailableError,
    UnknownScheduleError,
)
from holdfast.storage import definitions, ticks
from holdfast.storage.definitions import Kind
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2, timers_pb2


def set_schedule(context: EntryContext, op: log_pb2.SetScheduleOp) -> log_pb2.OpResult:
    """Create or replace a schedule. It keeps its next tick unless its timing changes, and stays paused.

    Raises:
        HoldfastError: refused, nothing was written.
    """
    w, wanted, limit = context.w, op.schedule, context.limits.max_schedules
    check_name(wanted.name, what="schedule", field="name")
    context.catalog.topic(w, op.topic_id)
    if op.next_us <= 0:
        raise InvalidArgumentError("a schedule needs a next tick", metadata={"field": "cron"})
    old = read_schedule(w, wanted.name)
    if old is not None and old.schedule == wanted:
        return log_pb2.OpResult()
    if old is not None:
        _check_authorised(old, op.topic_id, op.old_topic_id)
    elif ticks.count(w) >= limit:
        raise LimitExceededError(
            f"{limit:,} schedules exist, which is the limit; delete one", metadata={"limit": str(limit)}
        )
    row = log_pb2.ScheduleRow(
        schedule=wanted, topic_id=op.topic_id, defined_by=op.defined_by, next_us=op.next_us
    )
    if old is not None:
        ticks.remove(w, old.topic_id, old.next_us, wanted.name)
        row.last_us = old.last_us
        if _timing(old.schedule) == _timing(wanted) or old.next_us == ticks.PAUSED_US:
            row.next_us = old.next_us
    write_schedule(context, row)
    context.touched.add(TIMERS_CHANGED)
    return log_pb2.OpResult()


def pause_schedule(context: EntryContext, op: log_pb2.PauseScheduleOp) -> log_pb2.OpResult:
    """Pause or resume a schedule. The new revision refuses a tick that the leader has already planned.

    Raises:
        HoldfastError: refused, nothing was written.
    """
    name, pauses = op.schedule.name, op.next_us <= 0
    row = find_schedule(context.w, name)
    _check_authorised(row, op.topic_id)
    if _timing(row.schedule) != _timing(op.schedule):
        raise UnavailableError(f"schedule {name!r} was changed at the same time; retry")
    if pauses != (row.next_us == ticks.PAUSED_US):
        ticks.remove(context.w, row.topic_id, row.next_us, name)
        row.next_us = ticks.PAUSED_US if pauses else op.next_us
        write_schedule(context, row)
        context.touched.add(TIMERS_CHANGED)
    return log_pb2.OpResult()


def delete_schedule(context: EntryContext, op: log_pb2.DeleteScheduleOp) -> log_pb2.OpResult:
    """Delete a schedule.

    Raises:
        HoldfastError: refused, nothing was written.
    """
    row = find_schedule(context.w, op.name)
    _check_authorised(row, op.topic_id)
    ticks.remove(context.w, row.topic_id, row.next_us, op.name)
    definitions.delete(context.w, Kind.SCHEDULE, op.name)
    return log_pb2.OpResult()


def write_schedule(context: EntryContext, row: log_pb2.ScheduleRow) -> None:
    """Store a schedule under a new revision, and index its next tick."""
    row.revision = context.index
    definitions.write(context.w, Kind.SCHEDULE, row.schedule.name, row.SerializeToString(deterministic=True))
    ticks.add(context.w, row.topic_id, row.next_us, row.schedule.name)


def read_schedule(r: Reader, name: str) -> log_pb2.ScheduleRow | None:
    """Return the row of a schedule whose name is valid, or None."""
    row = definitions.read(r, Kind.SCHEDULE, name)
    return None if row is None else log_pb2.ScheduleRow.FromString(row)


def find_schedule(r: Reader, name: str) -> log_pb2.ScheduleRow:
    """Return the row of a schedule.

    Raises:
        InvalidArgumentError, UnknownScheduleError: the name is not valid, or no schedule has it.
    """
    row = read_schedule(r, check_name(name, what="schedule", field="name"))
    if row is None:
        raise UnknownScheduleError(f"no schedule {name!r}", metadata={"schedule": name})
    return row


def check_unscheduled(r: Reader, topic: TopicRow) -> None:
    """Check that no schedule publishes to a topic that is about to be deleted.

    Raises:
        FailedPreconditionError: a schedule publishes to the topic.
    """
    for _, name in ticks.scan(r, topic.id):
        raise FailedPreconditionError(
            f"schedule {name!r} publishes to topic {topic.name!r}; delete the schedule first: "
            f"holdfast schedule delete {name}",
            metadata={"topic": topic.name, "schedule": name},
        )


def _check_authorised(row: log_pb2.ScheduleRow, *topic_ids: int) -> None:
    """Refuse a change if the schedule has moved to a topic for which the caller's rights were not checked."""
    if row.topic_id not in topic_ids:
        raise UnavailableError(f"schedule {row.schedule.name!r} was changed at the same time; retry")


def _timing(schedule: timers_pb2.Schedule) -> tuple[str, str, int]:
    return schedule.cron, schedule.timezone if schedule.cron else "", schedule.every_us
