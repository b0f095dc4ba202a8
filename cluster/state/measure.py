"""Applies MeasureOp, which stores the sizes of log entries that were applied below feature level 5.

The leader measures, because a replica's copy of an entry may be damaged, or stripped by a vacuum.
"""

from __future__ import annotations

from holdfast.cluster.state.context import EntryContext
from holdfast.errors import InvalidArgumentError
from holdfast.storage import cursors, references
from holdfast.storage.references import References
from holdfast.v1 import log_pb2


def measure(context: EntryContext, op: log_pb2.MeasureOp) -> log_pb2.OpResult:
    """Store the measurements up to the first outdated one, and move the cursor there.

    An entry only loses batches, so a measurement is current if the number of batches is unchanged.

    Raises:
        InvalidArgumentError: the operation names too many entries; nothing was written.
    """
    w, below, limit = context.w, op.below, context.limits.step_rows
    if len(op.entries) > limit:
        raise InvalidArgumentError(
            f"{len(op.entries)} entries; at most {limit} are allowed", metadata={"field": "entries"}
        )
    for entry in op.entries:
        stored = references.read(w, entry.index)
        if not stored.batches or stored.size:
            continue
        if stored.batches != entry.batches:
            below = entry.index
            break
        references.write(w, entry.index, References(entry.batches, entry.weight, entry.size))
    if below > cursors.measured_below(w):
        cursors.set_measured_below(w, below)
    return log_pb2.OpResult()
