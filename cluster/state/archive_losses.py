"""Applies the operations about archive objects that are missing or damaged; see ../archive/DESIGN.md."""

from __future__ import annotations

import struct
from collections.abc import Iterable

from holdfast.cluster.state.archive_ops import MAX_BATCHES, MAX_SETTLED, note_rewrite
from holdfast.cluster.state.context import EntryContext
from holdfast.errors import FailedPreconditionError, InvalidArgumentError
from holdfast.storage import archive
from holdfast.storage.batch_rows import ChunkRow
from holdfast.v1 import log_pb2


def report_damage(context: EntryContext, op: log_pb2.ReportDamageOp) -> log_pb2.OpResult:
    """Store which needed objects are missing or damaged, so that every later leader knows them.

    Raises:
        InvalidArgumentError: the operation names too many objects.
    """
    if len(op.damaged) + len(op.intact) > MAX_SETTLED:
        raise InvalidArgumentError(f"an operation reports at most {MAX_SETTLED} objects")
    for number in op.damaged:
        if archive.used_object(context.w, number):
            archive.set_damaged(context.w, number, True)
    for number in op.intact:
        archive.set_damaged(context.w, number, False)
    return log_pb2.OpResult()


def forget_op(lost: Iterable[ChunkRow]) -> log_pb2.Op:
    """Build the operation that gives up these chunks."""
    return log_pb2.Op(forget_chunks=log_pb2.ForgetChunksOp(rows=map(archive.encode_chunk, lost)))


def forget_chunks(context: EntryContext, op: log_pb2.ForgetChunksOp) -> log_pb2.OpResult:
    """Replace chunks by gaps: all or none.

    Raises:
        HoldfastError: refused, nothing was written.
    """
    w = context.w
    if len(op.rows) > MAX_BATCHES:
        raise InvalidArgumentError(f"an operation gives up at most {MAX_BATCHES:,} chunks")
    try:
        lost = {c: context.catalog.topic(w, c.topic_id) for c in map(archive.decode_chunk, op.rows)}
        changed = [chunk for chunk in lost if chunk.is_gap or not archive.is_current(w, chunk)]
    except struct.error:
        raise InvalidArgumentError("the row of a chunk is malformed") from None
    if changed:
        raise FailedPreconditionError(f"{changed[0]} have changed since they were checked; try again")
    for chunk, topic in lost.items():
        note_rewrite(context, topic, chunk, archive.make_gap(w, chunk, context.index, context.time_us))
    return log_pb2.OpResult()
