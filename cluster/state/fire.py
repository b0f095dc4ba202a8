"""Applies ``FireOp``: appends due records and removes their timers, both or neither.

This makes delivery exactly once. The operation names each timer as the leader read it, and is refused whole
if one has changed. So a second proposal of the same timers appends nothing, whichever leader made it, and of
a cancellation and a delivery exactly one succeeds.
"""

from __future__ import annotations

from holdfast.cluster.state.append import check_append, store_append
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.delays import check_delayed_name
from holdfast.cluster.state.schedules import find_schedule, write_schedule
from holdfast.errors import FencedError, InvalidArgumentError, UnknownScheduleError
from holdfast.storage import delayed, ticks, topics
from holdfast.v1 import log_pb2


def fire(context: EntryContext, op: log_pb2.FireOp, blob_start: int, blob_length: int) -> log_pb2.OpResult:
    """Append the records of due timers to their topic. Delayed records of a deleted topic are dropped.

    Raises:
        FencedError: a timer has fired, or was replaced or cancelled, since the leader read it.
        HoldfastError: refused for another reason. Nothing was written in either case.
    """
    w, topic_id = context.w, op.append.topic_id
    places = {each.name: due_place(context, topic_id, each) for each in op.delayed}
    rows = {tick.name: due_schedule(context, topic_id, tick) for tick in op.ticks}
    if len(places) != len(op.delayed) or len(rows) != len(op.ticks):
        raise InvalidArgumentError("an operation fires a timer twice")
    result = log_pb2.OpResult()
    if op.append.batches:
        checked = check_append(context, op.append, blob_start, blob_length)
        store_append(context, op.append, checked, result.append.acks)
    elif places and topics.read(w, topic_id) is not None:
        raise InvalidArgumentError("an operation drops delayed records of a topic that exists")
    edit = delayed.Edit(w)
    for name, place in places.items():
        edit.remove(topic_id, name, place)
    edit.finish()
    for tick in op.ticks:
        row = rows[tick.name]
        ticks.remove(w, topic_id, row.next_us, tick.name)
        row.next_us, row.last_us = tick.next_us, max(tick.last_us, row.last_us)
        write_schedule(context, row)
    return result


def due_place(context: EntryContext, topic_id: int, due: log_pb2.DueRecord) -> delayed.Locator:
    """Return the place of a delayed record that still is the one that the leader read."""
    check_delayed_name(due.name)
    place = delayed.find(context.w, topic_id, due.name)
    if place is None or place.number != due.number:
        raise FencedError(f"delayed record {due.name!r} was delivered, replaced or cancelled meanwhile")
    return place


def due_schedule(context: EntryContext, topic_id: int, tick: log_pb2.DueTick) -> log_pb2.ScheduleRow:
    """Return the row of a schedule that has not changed since the leader read it."""
    try:
        row = find_schedule(context.w, tick.name)
    except UnknownScheduleError:
        row = None
    if row is None or (row.revision, row.topic_id) != (tick.revision, topic_id) or tick.next_us <= 0:
        raise FencedError(f"schedule {tick.name!r} has fired, or was changed or deleted meanwhile")
    return row
