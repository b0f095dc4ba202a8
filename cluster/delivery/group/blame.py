"""Decides which records are blamed when their member dies, falls silent, or exceeds ``max_lease``.

A leader cannot know which of a member's records killed it, because the last acks die with the member. So it
takes three steps, and only the third costs an attempt:

1. After a first loss, the flow remembers how far the member's records reached (``lost_below``).
2. If another member is lost with any of those records, they all become suspects.
3. A suspect is delivered alone. If its member is lost then, the record is charged.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, TypeAlias

from holdfast.cluster.delivery.group.partitions import GroupPartition
from holdfast.cluster.delivery.group.state import GroupState
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.delivery.partition.flow import suspects_of
from holdfast.cluster.state.retry_rules import EXPIRED, LOST, SUSPECTED, is_last
from holdfast.common.feature_levels import BLAME
from holdfast.v1 import log_pb2

Suspects: TypeAlias = Mapping[PartitionKey, Collection[int]]

#: The error of a record that becomes a suspect ends with these words.
RUNS_ALONE = "; it runs alone now, and no attempt was charged"


class Blame(NamedTuple):
    """Names the records to charge, and for each partition the offset below which records were lost."""

    suspects: Suspects
    cause: log_pb2.RetryCause = log_pb2.RETRY_CAUSE_UNSPECIFIED
    error: str = ""
    lost_below: Sequence[tuple[GroupPartition, int]] = ()


NOBODY = Blame({})


def for_loss(state: GroupState, session: Session, error: str, *, is_silent: bool = False) -> Blame:
    """Return the blame for a member's death or silence."""
    holder = session.holder
    if not holder.in_flight:
        return NOBODY
    needs_proof = state.context.level() >= BLAME.level
    if not needs_proof or ran_alone(state, session):
        # Only silence shows that a caller of Receive died. With the cause LOST, a suspect stays one.
        is_lost = not is_silent or session.hello.by_calls or (needs_proof and holder.alone)
        return Blame(_begun(state, session), LOST if is_lost else EXPIRED, error)
    suspects: dict[PartitionKey, set[int]] = {}
    lost_below: list[tuple[GroupPartition, int]] = []
    for partition in state.partitions:
        if held := partition.flow.leases.of(holder):
            # Members that die together have not fetched in between, so that is a first loss for all of them.
            below = min(partition.flow.lost_below, holder.lost_below.get(partition.key, 0))
            suspects[partition.key] = {at for it in held for at in range(it.first, min(it.end, below))}
            lost_below.append((partition, held[-1].end))
    return Blame(suspects, SUSPECTED, error + RUNS_ALONE, lost_below)


def for_overrun(state: GroupState, session: Session, error: str) -> Blame:
    """Return the blame for records that a member has held for ``max_lease``."""
    waits_to_run_alone = session.holder.alone and not ran_alone(state, session)
    return NOBODY if waits_to_run_alone else Blame(_begun(state, session), EXPIRED, error)


def ran_alone(state: GroupState, session: Session) -> bool:
    """Tell whether a member holds one record, and is known to work on nothing else."""
    holder = session.holder
    if holder.in_flight != 1:
        return False
    if not holder.share.is_handler:
        return True
    if not (holder.alone and session.hello.announces_suspects):
        return holder.alone  # A worker of an earlier release can run a suspect alone only within its group.
    return any(it.flow.is_extended(holder) for it in state.partitions)


def is_fatal(state: GroupState, partition: GroupPartition, offset: int, cause: log_pb2.RetryCause) -> bool:
    """Tell whether a blame makes a record a dead letter."""
    row = partition.flow.retrying.get(offset)
    return row is not None and is_last(cause, row.attempts + (cause != SUSPECTED), state.definition)


def _begun(state: GroupState, session: Session) -> Suspects:
    return (
        suspects_of(session.holder, [it.flow for it in state.partitions]) if session.holder.in_flight else {}
    )
