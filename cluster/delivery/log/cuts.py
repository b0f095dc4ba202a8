"""Checks cuts. A cut is a log index together with the history in which that index has its meaning."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.cluster.configuration import applied_configuration, short_id
from holdfast.cluster.delivery.log.lookups import Lookups
from holdfast.errors import InvalidArgumentError
from holdfast.storage import journal, partitions
from holdfast.storage.port import Reader
from holdfast.v1 import bus_pb2

#: This holds a topic id, a partition and the next offset to read.
Reached = tuple[int, int, int]


def applied_history(reader: Reader) -> bytes:
    """Return the id of the history that the store shows; empty if the store names none."""
    return applied_configuration(reader).history


def check_offsets(
    reader: Reader, history: bytes, reached: Iterable[Reached], lookups: Lookups[Reached, bool]
) -> None:
    """Check that the records before a reader's offsets are the same here as in the reader's history.

    Args:
        history: the reader's history; empty if the reader names none.
        reached: the reader's place in each partition that it reads.
        lookups: keeps the results while archived chunks are fetched.

    Raises:
        InvalidArgumentError: the history is no parent of this one, or the promotion may have lost records.
    """
    if not history or (configuration := applied_configuration(reader)).history in (b"", history):
        return
    parent = configuration.parent(history)
    if parent is None:
        raise InvalidArgumentError(
            "the bookmark is from another cluster, or from before a restore or recovery; start a new replay",
            metadata={"field": "resume"},
        )
    fork = parent.commit_index

    def may_be_lost(place: Reached) -> bool:
        topic_id, partition, offset = place
        state = partitions.read_state(reader, topic_id, partition)
        # Also assume a loss if retention has trimmed past the entry at which the histories fork, because the
        # offset of the fork is unknown then.
        return offset > 0 and (
            state is None
            or state.trimmed_at > fork
            or offset > partitions.offset_after(reader, topic_id, partition, state, fork)
        )

    if any(lookups.run(list(reached), may_be_lost)):
        raise InvalidArgumentError(
            f"the replay includes records that the standby {parent.node_id} may have lacked when it was "
            "promoted, or that were deleted since; start a new replay",
            metadata={"field": "resume"},
        )


def check_cut(reader: Reader, cut: bus_pb2.Cut) -> None:
    """Check that a cut belongs to this log, and that the store shows all entries before it.

    Raises:
        InvalidArgumentError: it does not. ``metadata["applied_index"]`` is set if the cause may be that this
            broker is behind.
    """
    configuration = applied_configuration(reader)
    history, applied = configuration.history, journal.read_meta(reader).applied_index
    if parent := configuration.parent(cut.history):
        if cut.index <= parent.commit_index:
            return
        raise InvalidArgumentError(
            f"the cut names log entry {cut.index}, but the standby {parent.node_id} was promoted with the "
            f"committed entries up to {parent.commit_index}. Use an earlier cut, or a time",
            metadata={"field": "cut", "history": history.hex()},
        )
    if history and cut.history != history:
        raise InvalidArgumentError(
            f"the cut belongs to history {short_id(cut.history)}, and this cluster has history "
            f"{short_id(history)}: the cut is from another cluster, or from before a restore or recovery. "
            "Use a time instead",
            metadata={"field": "cut", "history": history.hex()},
        )
    if not history or cut.index > applied:
        raise InvalidArgumentError(
            f"the cut names log entry {cut.index} of history {short_id(cut.history)}, which this cluster has "
            "not written; check that the cut was copied whole",
            metadata={"field": "cut", "applied_index": str(applied)},
        )
