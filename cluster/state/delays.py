"""Adds, replaces and cancels delayed records, as a part of a ``TransactOp``."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.schemas import check_revision
from holdfast.errors import InvalidArgumentError, LimitExceededError, TransactionTooLargeError
from holdfast.storage import delayed
from holdfast.v1 import log_pb2

#: Setting a timer adds this pair to the touched partitions, which wakes the leader's timer job. It names no
#: real partition, because no topic has the id 0.
TIMERS_CHANGED = (0, 0)
MAX_NAME_BYTES = 256


def check_delays(context: EntryContext, changes: Sequence[log_pb2.DelayItem]) -> None:
    """Check that all changes can be applied. Replacing and cancelling also work at the limits.

    Raises:
        HoldfastError: a change is invalid, names an unknown topic, or would exceed a limit.
    """
    w, limits = context.w, context.limits
    if len(changes) > limits.max_delay_changes:
        raise TransactionTooLargeError(
            f"a transaction delays or cancels {len(changes)} records; the maximum is "
            f"{limits.max_delay_changes}: split it",
            metadata={"size": str(len(changes)), "limit": str(limits.max_delay_changes)},
        )
    # This maps each name to the size of its delayed record after the changes so far, or to None if it has no
    # record.
    sizes: dict[tuple[int, str], int | None] = {}
    records = size = 0
    for change in changes:
        topic = context.catalog.topic(w, change.topic_id)
        if change.due_us:
            check_revision(topic, change.schema_revision)
        check_delayed_name(change.name)
        if change.due_us < 0 or (change.length and not change.due_us):
            raise InvalidArgumentError("a delayed record needs a due time", metadata={"field": "at"})
        name = (change.topic_id, change.name)
        if name not in sizes:
            place = delayed.find(w, *name)
            sizes[name] = None if place is None else place.size
        before, after = sizes[name], change.length if change.due_us else None
        records += (after is not None) - (before is not None)
        size += (after or 0) - (before or 0)
        sizes[name] = after
    waiting = delayed.totals(w)
    if records > 0 and waiting.records + records > limits.max_delayed:
        raise _full(f"{limits.max_delayed:,} records", limits.max_delayed)
    if size > 0 and waiting.size + size > limits.max_delayed_bytes:
        raise _full(f"{limits.max_delayed_bytes:,} bytes", limits.max_delayed_bytes)


def store_delays(
    context: EntryContext, changes: Sequence[log_pb2.DelayItem], start: int, result: log_pb2.TransactResult
) -> None:
    """Apply checked changes in order. Their records lie one after the other in the entry from ``start``."""
    if not changes:
        return
    w, edit = context.w, delayed.Edit(context.w)
    for change in changes:
        place = delayed.find(w, change.topic_id, change.name)
        if place is not None:
            edit.remove(change.topic_id, change.name, place)
        if change.due_us:
            # Copy the record into the row. A reference would keep the whole log entry until the due time.
            record = bytes(context.entry[start : start + change.length])
            edit.add(change.topic_id, change.name, change.due_us, record)
            start += change.length
            context.touched.add(TIMERS_CHANGED)
        result.delays.add(due_at_us=change.due_us, was_waiting=place is not None)
    edit.finish()


def check_delayed_name(name: str) -> None:
    """Check the name of a delayed record, which may be any text.

    Raises:
        InvalidArgumentError: it is empty or too long.
    """
    size = len(name.encode())
    if not 0 < size <= MAX_NAME_BYTES:
        raise InvalidArgumentError(
            f"the name of a delayed record has 1 to {MAX_NAME_BYTES} bytes, not {size}",
            metadata={"field": "name"},
        )


def _full(what: str, limit: int) -> LimitExceededError:
    return LimitExceededError(
        f"the delayed records of all topics would exceed the limit of {what}; "
        "cancel some, or wait until they are due",
        metadata={"limit": str(limit)},
    )
