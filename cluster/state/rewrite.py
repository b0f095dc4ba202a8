"""Applies RewriteOp, which removes records and moves batches, and CompactedOp, which notes progress.

The proposer encodes the new batches, and says which rows it has read. Whether these are still the stored
ones follows from the partition's row alone. So a replica whose old batch or index row is damaged decides
as all others do, and is repaired by the operation.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from holdfast.cluster.state.catalog import check_partition, partition_state
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.events import BatchesRewritten
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, MalformedBatchError
from holdfast.storage import bits, compactions, partitions, rewrites
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.compactions import Progress, Tombstones
from holdfast.storage.journal import ROW_HEADER
from holdfast.storage.partitions import PartitionState
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2

#: A partition stores at most this many timestamps for the expiry of its tombstones. Beyond that, some
#: tombstones expire a little late.
_MAX_TOMBSTONE_TIMES = 64


class _Checked(NamedTuple):
    """Holds the changes of one partition that have passed all checks."""

    topic: TopicRow
    partition: int
    state: PartitionState
    changes: list[tuple[IndexRow, IndexRow]]


def rewrite(
    context: EntryContext, op: log_pb2.RewriteOp, blob_start: int, blob_length: int
) -> log_pb2.OpResult:
    """Replace batches by those in the entry's blob, or by holes.

    Raises:
        FailedPreconditionError: a partition was rewritten or trimmed since its rows were read.
        HoldfastError: refused for another reason. In both cases nothing was written.
    """
    _check_size(context, op, blob_length)
    checked: list[_Checked] = []
    start = blob_start
    for wanted in op.partitions:
        checked.append(_check_partition(context, wanted, start, compaction=op.compaction))
        start += sum(batch.length for batch in wanted.batches)
    weights = [new.weight for each in checked for _, new in each.changes if not new.is_hole]
    context.stored += len(weights)
    context.stored_weight += sum(weights)
    context.count_references()
    for topic, partition, state, changes in checked:
        after = rewrites.replace_rows(context.w, state, changes, context.index)
        context.catalog.states.pop((topic.id, partition), None)
        context.touched.add((topic.id, partition))
        removed = after.rewrites.removed - state.rewrites.removed
        context.emit(BatchesRewritten(topic.name, removed, sum(new.length for _, new in changes)))
    return log_pb2.OpResult()


def _check_size(context: EntryContext, op: log_pb2.RewriteOp, blob_length: int) -> None:
    batches = [batch for wanted in op.partitions for batch in wanted.batches]
    if len(batches) > context.limits.step_rows or not all(wanted.batches for wanted in op.partitions):
        raise _invalid(f"{len(batches)} batches; 1 to {context.limits.step_rows} are allowed")
    if len({(wanted.topic_id, wanted.partition) for wanted in op.partitions}) < len(op.partitions):
        raise _invalid("a partition is named twice")
    length = sum(batch.length for batch in batches)
    if length != blob_length:
        raise MalformedBatchError(f"batches of {length} bytes in a blob of {blob_length}")


def _check_partition(
    context: EntryContext, wanted: log_pb2.PartitionRewrite, start: int, *, compaction: bool
) -> _Checked:
    topic = context.catalog.topic(context.w, wanted.topic_id)
    check_partition(topic, wanted.partition)
    state = partition_state(context.w, topic, wanted.partition)
    if compaction and not topic.compact_after_ms:
        raise _outdated(topic, wanted.partition, "is not compacted any more")
    if wanted.expected != state.rewrites.changed_at:
        raise _outdated(topic, wanted.partition, "was rewritten meanwhile")
    changes: list[tuple[IndexRow, IndexRow]] = []
    reached = 0
    for batch in wanted.batches:
        old = partitions.decode_row(batch.old_key, batch.old_row)
        if old is None or (old.topic_id, old.partition) != (topic.id, wanted.partition):
            raise _invalid("an index row is malformed, or of another partition")
        if old.base_offset < state.start_offset:
            raise _outdated(topic, wanted.partition, "was trimmed meanwhile")
        if not reached <= old.base_offset < old.next_offset <= state.next_offset:
            raise _invalid("the batches overlap, or lie beyond the end of their partition")
        if rewrites.contradicts(context.w, old):
            raise _outdated(topic, wanted.partition, f"has another batch at offset {old.base_offset}")
        changes.append((old, _new_row(context, old, batch, start)))
        reached, start = old.next_offset, start + batch.length
    return _Checked(topic, wanted.partition, state, changes)


def _new_row(context: EntryContext, old: IndexRow, batch: log_pb2.BatchRewrite, start: int) -> IndexRow:
    if not batch.length:
        return rewrites.as_hole(old)
    removed = bits.unpack(batch.removed)
    if old.is_hole or old.removed & ~removed:
        raise _invalid("a removed record cannot come back")
    if removed.bit_length() > old.count or removed.bit_count() == old.count:
        raise _invalid("the removed records do not fit their batch")
    check = partitions.check_of(context.entry[start : start + batch.length])
    if removed == old.removed and old.check not in (0, check):
        raise MalformedBatchError("a batch that is only moved must keep its bytes")
    position = ROW_HEADER + start
    return replace(
        old, log_index=context.index, position=position, length=batch.length, check=check, removed=removed
    )


def compacted(context: EntryContext, op: log_pb2.CompactedOp) -> log_pb2.OpResult:
    """Note how far a partition is compacted. Progress never goes back, so a repeat changes nothing.

    Raises:
        HoldfastError: refused, nothing was written.
    """
    w = context.w
    topic = context.catalog.topic(w, op.topic_id)
    check_partition(topic, op.partition)
    if not 0 <= op.expired_below <= op.clean_below <= partition_state(w, topic, op.partition).next_offset:
        raise _invalid("the offsets lie outside their partition, or are in the wrong order")
    before = compactions.read(w, topic.id, op.partition)
    tombstones = [each for each in before.tombstones if each.below > op.expired_below]
    if op.has_tombstones and op.clean_below > before.clean_below:
        tombstones.append(Tombstones(op.clean_below, context.time_us))
    if len(tombstones) > _MAX_TOMBSTONE_TIMES:
        # Drop one timestamp. Its tombstones then expire later, with those of the next timestamp, so choose
        # the timestamp for which that delay is shortest.
        del tombstones[min(range(len(tombstones) - 1), key=lambda at: _span_us(tombstones, at))]
    progress = Progress(max(before.clean_below, op.clean_below), tuple(tombstones))
    compactions.write(w, topic.id, op.partition, progress)
    return log_pb2.OpResult()


def _span_us(tombstones: list[Tombstones], at: int) -> int:
    """Return the time between the neighbours of an item, which bounds the extra wait if it is dropped."""
    return tombstones[at + 1].since_us - tombstones[at - 1].since_us if at else 1 << 63


def _outdated(topic: TopicRow, partition: int, what: str) -> FailedPreconditionError:
    return FailedPreconditionError(
        f"partition {partition} of topic {topic.name!r} {what}; read its batches again",
        metadata={"topic": topic.name, "partition": str(partition)},
    )


def _invalid(what: str) -> InvalidArgumentError:
    return InvalidArgumentError(what, metadata={"field": "batches"})
