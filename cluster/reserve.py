"""Decides how much of a full broker's reserve each operation may use.

Operations share the *spare* bytes: those between the point at which the leader refuses publishes and the
point at which followers refuse the log. Moves get the largest part, because measuring and compaction depend
on them. Deletions, plain acknowledgements, and what groups need to read are never refused.
"""

from __future__ import annotations

from holdfast.cluster.commands import check_op, encode_op, frees_space
from holdfast.v1 import log_pb2

_MOVE_SHARE = 3 / 4
_MEASURE_SHARE = 1 / 2
_COMPACTION_SHARE = 3 / 8
_FAILURE_SHARE = 1 / 4
_GROWTH_SHARE = 1 / 2
#: These operations add rows, and none of them is needed to free space. A transaction is among them because it
#: stores its result.
_GROWING = frozenset(("create_topic", "set_schema", "set_schedule", "set_route", "start_replay", "transact"))
_NO_TRACEBACK = "(not stored: the brokers were full)"


def fits_reserve(framed: bytes, missing: int, spare: int, *, others_fuller: bool) -> bool:
    """Tell whether a full leader takes an operation that brings no records of callers.

    Args:
        missing: the bytes of the reserve that would be in use after the operation.
        others_fuller: the followers are full although the leader is not, so their spare bytes are not known.
    """
    op = check_op(framed)
    if not frees_space(framed):
        op = op.audited.op if op.HasField("audited") else op
        if _failures(op):
            return not others_fuller and missing <= _FAILURE_SHARE * spare
        if op.transact.consume:
            # Let this transaction use all spare bytes, because an exactly-once group acknowledges with it.
            # Its stored result expires by itself.
            return missing <= spare
        grows = op.WhichOneof("op") in _GROWING
        return not grows or (not others_fuller and missing <= _GROWTH_SHARE * spare)
    if op.HasField("measure"):
        return missing <= _MEASURE_SHARE * spare
    if not op.rewrite.compaction:
        return missing <= _MOVE_SHARE * spare
    # Compaction gets a smaller share than a move (any other rewrite). A move frees more space than it takes,
    # but a compacted batch takes extra space for as long as its old log entry stays.
    return not others_fuller and missing <= _COMPACTION_SHARE * spare


def without_tracebacks(framed: bytes) -> bytes:
    """Replace the tracebacks in an operation that carries no records, as they are most of its size."""
    op = check_op(framed)
    traced = [item for item in _failures(op) if item.traceback]
    for item in traced:
        item.traceback = _NO_TRACEBACK
    return encode_op(op) if traced else framed


def _failures(op: log_pb2.Op) -> list[log_pb2.RetryItem]:
    return [item for flow in op.settle.flows for item in flow.retries]
