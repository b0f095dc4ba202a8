"""Decides whether a producer's batch is new, a retry, or out of order.

The functions are pure. Sequences count records per producer and
partition, from 0 in each epoch.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast.errors import InvalidArgumentError, ProducerFencedError, SequenceGapError
from holdfast.storage.producers import ProducerRow, pack_next

MAX_SEQUENCE = (1 << 63) - 1


class Duplicate(NamedTuple):
    """Holds a batch's original offset and append time, or -1 and 0 if they are no longer known."""

    base_offset: int
    append_time_us: int


def check_sequence(row: ProducerRow | None, epoch: int, base: int, count: int) -> Duplicate | None:
    """Return None if the batch is next in sequence, or its stored position if it is a duplicate.

    Raises:
        ProducerFencedError: a higher epoch has written already.
        SequenceGapError: the batch is neither next nor wholly stored.
        InvalidArgumentError: the sequence is beyond 63 bits.
    """
    end = base + count
    if end > MAX_SEQUENCE:
        raise InvalidArgumentError("sequence beyond 63 bits", metadata={"field": "base_sequence"})
    if row is None or epoch > row.epoch:
        if base != 0:
            raise _gap(base, 0)
        return None
    if epoch < row.epoch:
        raise ProducerFencedError(
            f"epoch {epoch} is over: a producer of the same id writes with epoch {row.epoch}",
            metadata={"epoch": str(row.epoch)},
        )
    expected = row.last_sequence + 1
    if base == expected:
        return None
    if end > expected:
        raise _gap(base, expected)
    for first, stored, base_offset, append_time_us in row.recent:
        # A retry may split one batch into several, so any part of a stored batch counts as a duplicate.
        if first <= base and end <= first + stored:
            return Duplicate(base_offset + base - first, append_time_us)
    return Duplicate(-1, 0)


def advance(
    row: ProducerRow | None, epoch: int, base: int, count: int, base_offset: int, append_time_us: int
) -> ProducerRow:
    """Return the producer's row after its batch was stored at ``base_offset``."""
    known = b"" if row is None or row.epoch != epoch else row.packed
    packed = pack_next(known, base, count, base_offset, append_time_us)
    return ProducerRow(epoch, base + count - 1, append_time_us, packed)


def _gap(base: int, expected: int) -> SequenceGapError:
    return SequenceGapError(
        f"sequence {base} where {expected} is next: it skips records, or repeats a part of what is stored",
        metadata={"expected": str(expected)},
    )
