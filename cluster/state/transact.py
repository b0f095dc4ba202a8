"""Applies TransactOp, which appends to several topics and settles records of several groups atomically.

Processing is exactly once because a transaction that consumes an already settled record is refused whole,
whichever broker leads and whatever was tried before. Fences protect consumers with state: once a partition
has a new owner, the transactions of its old owner are refused.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.cluster.names import HIDDEN_PREFIX, check_group_name, check_name, replay_of
from holdfast.cluster.results import SameRetries
from holdfast.cluster.state import flow_rules
from holdfast.cluster.state import idempotency as idempotency_rules
from holdfast.cluster.state.append import Checked, check_append, store_append
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.delays import check_delays, store_delays
from holdfast.cluster.state.events import GroupCreated
from holdfast.cluster.state.flow_rules import FlowEdit, open_flow, ranges_of
from holdfast.cluster.state.group_positions import fixed_start, has_fixed_start
from holdfast.cluster.state.group_view import stored, unknown_group
from holdfast.cluster.state.idempotency import RepeatedKeysError
from holdfast.cluster.state.lineage import note_copies
from holdfast.cluster.state.route_ops import count_routed
from holdfast.cluster.state.schemas import check_revision
from holdfast.cluster.state.settle import check_not_erased
from holdfast.common.feature_levels import FLOORS
from holdfast.errors import (
    AlreadySettledError,
    HoldfastError,
    InvalidArgumentError,
    LimitExceededError,
    MalformedBatchError,
    TransactionTooLargeError,
    UnknownTopicError,
)
from holdfast.storage import cursors, groups, idempotency
from holdfast.v1 import log_pb2

#: A transaction's answer may be kept for between a second and a day. The values are in milliseconds.
_SHORTEST_KEEP_MS = 1_000
LONGEST_KEEP_MS = 86_400_000

_Append = tuple[log_pb2.AppendOp, Checked]


def transact(
    context: EntryContext, op: log_pb2.TransactOp, blob_start: int, blob_length: int
) -> log_pb2.OpResult:
    """Append the batches, settle the records and change the delayed records, all or nothing.

    For ``keep_ms``, a transaction with the same id gets the first result again. Every consuming group must
    exist, except for a dead-letter topic's hidden group, which is created on first use.

    Raises:
        HoldfastError: refused, nothing was written.
        StorageError: the store failed.
    """
    if len(op.transaction_id) != idempotency.DIGEST_BYTES:
        raise _invalid(
            "transaction_id",
            f"of a transaction has {len(op.transaction_id)} bytes, not {idempotency.DIGEST_BYTES}",
        )
    known = idempotency.read_transaction(context.w, op.transaction_id, context.time_us)
    if known is not None:
        result = log_pb2.OpResult(transact=log_pb2.TransactResult.FromString(known))
        result.transact.repeated_call = True
        return result
    _check_bounds(context, op, blob_length)
    batches_length = blob_length - sum(change.length for change in op.delays)
    appends = _check_appends(context, op, blob_start, batches_length)
    edits = _check_consumption(context, op)
    if op.delays:
        check_delays(context, op.delays)
    for each in op.routed:
        check_name(each.route, what="route", field="routed")
    idempotency_rules.check_room(context, idempotency.TRANSACTIONS, 1)
    redriven = [
        flow.topic_id for each in op.consume if each.group.startswith(HIDDEN_PREFIX) for flow in each.flows
    ]
    for append in op.appends if redriven else ():
        note_copies(context, redriven, append.topic_id)
    return _store(context, op, appends, edits, blob_start + batches_length)


def _check_bounds(context: EntryContext, op: log_pb2.TransactOp, blob_length: int) -> None:
    limits = context.limits
    if not op.appends and not op.consume and not op.delays:
        raise _invalid("appends", "of a transaction are none, and it consumes nothing")
    if not _SHORTEST_KEEP_MS <= op.keep_ms <= LONGEST_KEEP_MS:
        raise _invalid("keep_ms", f"is {op.keep_ms}: {_SHORTEST_KEEP_MS} to {LONGEST_KEEP_MS} are allowed")
    if blob_length > limits.max_transaction_bytes:
        raise _too_large("bytes", blob_length, limits.max_transaction_bytes)
    batches = sum(len(append.batches) for append in op.appends)
    if batches > limits.max_batches_per_append:
        raise _too_large("batches", batches, limits.max_batches_per_append)
    runs = sum(max(1, len(flow.runs) // 2) for settle in op.consume for flow in settle.flows)
    if max(runs, len(op.consume)) > limits.max_settle_runs:
        raise _too_large("runs of consumed records", runs, limits.max_settle_runs)


def _check_appends(
    context: EntryContext, op: log_pb2.TransactOp, blob_start: int, blob_length: int
) -> list[_Append]:
    """Check all appends of a transaction, and return them ready to be stored.

    Raises:
        RepeatedKeysError: an idempotency key is already known. The error numbers the batches consecutively
            across all appends.
    """
    checked: list[_Append] = []
    repeated: list[log_pb2.MarkedRecord] = []
    seen: set[int] = set()
    start, batches = blob_start, 0
    for append in op.appends:
        if append.topic_id in seen:
            raise _invalid("appends", "of a transaction name a topic twice")
        seen.add(append.topic_id)
        if append.producer_id:
            raise _invalid("producer_id", "of a transaction's append is set: the transaction's id is enough")
        length = sum(batch.length for batch in append.batches)
        try:
            checked.append((append, check_append(context, append, start, length)))
            check_revision(context.catalog.topic(context.w, append.topic_id), append.schema_revision)
        except RepeatedKeysError as error:
            for repeat in error.repeats:
                repeat.batch += batches
            repeated += error.repeats
        start += length
        batches += len(append.batches)
    if start != blob_start + blob_length:
        raise MalformedBatchError(f"batches of {start - blob_start} bytes in a blob of {blob_length}")
    if repeated:
        raise RepeatedKeysError(repeated)
    return checked


def _check_consumption(context: EntryContext, op: log_pb2.TransactOp) -> list[FlowEdit]:
    edits: list[FlowEdit] = []
    seen: set[tuple[str, int, int]] = set()
    chunks = new_groups = 0
    for settle in op.consume:
        group = settle.group if replay_of(settle.group) else check_group_name(settle.group)
        if settle.dead or not settle.flows:
            raise _invalid("consume", "of a transaction names records to settle, and nothing else")
        if op.appends and group.startswith(HIDDEN_PREFIX):
            check_not_erased(context, settle)
        if not groups.exists(context.w, group):
            if not group.startswith(HIDDEN_PREFIX):
                raise unknown_group(group)
            new_groups += all(group != name for name, _, _ in seen)
        for flow in settle.flows:
            place = group, flow.topic_id, flow.partition
            if place in seen:
                raise _invalid("consume.flows", "of a transaction name a partition of a group twice")
            seen.add(place)
            if flow.retries or (flow.HasField("floor") and not has_fixed_start(context.w, group)):
                raise _invalid("consume.flows", "of a transaction hold more than runs")
            edit, concerned = _check_flow(context, group, flow)
            chunks += concerned
            edits.append(edit)
    if chunks > context.limits.max_settle_runs:
        raise _too_large("chunks of consumed records", chunks, context.limits.max_settle_runs)
    flow_rules.check_room(context, edits)
    if new_groups and groups.count(context.w) + new_groups > context.limits.max_groups:
        raise LimitExceededError(
            f"{context.limits.max_groups} consumer groups exist, which is the limit; delete one",
            metadata={"limit": str(context.limits.max_groups)},
        )
    return edits


def _check_flow(context: EntryContext, group: str, flow: log_pb2.FlowSettle) -> tuple[FlowEdit, int]:
    """Return the closed edit that settles a flow's records, and the number of chunks that it touches.

    Raises:
        AlreadySettledError: one of the records is settled.
        FencedError: the partition has been given to another member.
    """
    edit = open_flow(context, group, flow.topic_id, flow.partition, flow.fence)
    if edit is None:
        raise UnknownTopicError(
            f"the topic of id {flow.topic_id}, or its partition {flow.partition}, was deleted",
            metadata={"topic_id": str(flow.topic_id), "partition": str(flow.partition)},
        )
    ranges = ranges_of(edit, flow.base, flow.runs)
    if not ranges:
        raise _invalid("consume.flows.runs", "of a transaction name no record")
    settled = edit.first_settled(ranges)
    if settled is not None:
        raise AlreadySettledError(
            f"offset {settled} of {edit.topic.name!r} partition {flow.partition} is settled already in group "
            f"{group!r}; nothing of the transaction was done",
            metadata={
                "group": group,
                "topic": edit.topic.name,
                "partition": str(flow.partition),
                "offset": str(settled),
            },
        )
    edit.note_outcome(ranges, handled=True)
    if edit.state.start_offset > edit.floor:
        # Records that retention has removed count as settled, so move the committed offset past them.
        edit.raise_floor(edit.state.start_offset)
    if not edit.has_position and has_fixed_start(context.w, group):
        # This edit gives the group its first position, which must not lie before its start. Only the proposer
        # can find a start inside an archived chunk.
        start = fixed_start(context.w, group, edit.topic, flow.partition)
        edit.raise_floor(max(start, min(flow.floor, edit.state.next_offset)))
    concerned = edit.settle(ranges)
    edit.close()
    return edit, concerned


def _store(
    context: EntryContext,
    op: log_pb2.TransactOp,
    appends: Iterable[_Append],
    edits: Iterable[FlowEdit],
    delayed_start: int,
) -> log_pb2.OpResult:
    w = context.w
    result = log_pb2.OpResult()
    # Set the field even if nothing was appended, because its presence marks a transaction's result.
    result.transact.SetInParent()
    for append, checked in appends:
        done = result.transact.appends.add(topic=context.catalog.topic(w, append.topic_id).name)
        store_append(context, append, checked, done.acks)
    for edit in edits:
        if not groups.exists(w, edit.group):
            groups.write(w, edit.group, groups.GroupRow())
            context.emit(GroupCreated(edit.group))
        edit.write()
        if context.level >= FLOORS.level and not op.unleased:
            result.floors.add(
                group=edit.group, topic_id=edit.topic.id, partition=edit.partition, floor=edit.floor
            )
        if op.unleased and _is_defined(context, edit.group):
            # The coordinator must reload the group, because it may have leased these records. A group without
            # a definition has no leases.
            context.groups_changed.add(SameRetries(edit.group))
    store_delays(context, op.delays, delayed_start, result.transact)
    for each in op.routed:
        count_routed(w, each.route, each.records)
    idempotency_rules.make_room(context, 1)
    answer = result.transact.SerializeToString(deterministic=True)
    expires_us = context.time_us + op.keep_ms * 1_000
    new = idempotency.write_transaction(w, op.transaction_id, expires_us, answer)
    cursors.add_idempotency_entries(w, idempotency.TRANSACTIONS, int(new))
    return result


def _is_defined(context: EntryContext, group: str) -> bool:
    row = groups.read(context.w, group)
    return row is not None and stored(row).HasField("definition")


def _invalid(field: str, what: str) -> InvalidArgumentError:
    return InvalidArgumentError(f"{field} {what}", metadata={"field": field})


def _too_large(what: str, size: int, limit: int) -> HoldfastError:
    return TransactionTooLargeError(
        f"a transaction of {size} {what}; at most {limit} are allowed: split it into several",
        metadata={"size": str(size), "limit": str(limit)},
    )
