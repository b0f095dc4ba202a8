"""Decides how much of a full broker's reserve the operations that free space may use.

These operations write before they free anything. They share the *spare* bytes: those between the point at
which the leader refuses publishes and the point at which followers refuse the log. The last quarter is left
to acknowledgements and deletions. Moves get the largest part, because the other two depend on them.
"""

from __future__ import annotations

from holdfast.cluster.commands import check_op, frees_space

_MOVE_SHARE = 3 / 4
_MEASURE_SHARE = 1 / 2
_COMPACTION_SHARE = 3 / 8


def fits_reserve(framed: bytes, missing: int, spare: int, *, others_fuller: bool) -> bool:
    """Tell whether a full leader takes an operation that brings no records of callers.

    Args:
        missing: the bytes of the reserve that would be in use after the operation.
        others_fuller: the followers are full although the leader is not, so their spare bytes are not known.
    """
    if not frees_space(framed):
        return True
    op = check_op(framed)
    if op.HasField("measure"):
        return missing <= _MEASURE_SHARE * spare
    if not op.rewrite.compaction:
        return missing <= _MOVE_SHARE * spare
    # A move frees more than it writes. A compacted batch only takes more space while its old entry stays.
    return not others_fuller and missing <= _COMPACTION_SHARE * spare
