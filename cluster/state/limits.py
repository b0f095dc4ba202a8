"""Bounds of the replicated state."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StateLimits:
    """Bounds the state machine enforces while applying.

    They decide results, so replicas must agree on them. That is why they are
    constants of a feature level and not settings; tests make them small.

    Attributes:
        max_topics: topics at a time.
        max_partitions_per_topic: of one topic.
        max_partitions: of all topics together.
        default_partitions: of a topic created with 0.
        max_record_bytes: the highest ``max_record_bytes`` a topic may set.
        max_groups: consumer groups.
        max_members_per_group: members of one group.
        max_members: of all groups together.
        max_flows: rows of partitions read by groups, of all groups.
        max_retries: records of all groups that wait for another attempt.
        max_marks_per_topic: idempotency keys one topic remembers, and transactions.
        max_marks: of all topics together.
        max_settled_ahead: how far behind the first record of a partition that a group has not
            settled it may have settled others, in records.
        max_settle_runs: runs of offsets in one SettleOp, and in what one TransactOp consumes;
            also chunks of bits they concern, and partitions.
        max_settle_retries: retries in one SettleOp.
        max_dead_bytes: dead letters in one SettleOp.
        max_transaction_bytes: records in one TransactOp.
        max_producers: rows of idempotent producers, one per producer and
            partition it wrote to; expiry makes room.
        max_batches_per_append: batches in one AppendOp.
        max_grants: grants of all identities.
        max_tokens: tokens of all identities, expired ones that nobody has forgotten yet included.
        max_grants_per_change: grants that one ChangeAccessOp gives and takes.
        max_quotas: quotas of all identities and topics.
        max_routes: routes at a time.
        max_route_sources: pairs of a route and a topic that it reads, when a route is set.
        max_named_replays: named replays at a time, those that are done included.
        max_backlog_limits: groups that one topic limits the backlog of.
        max_audit_bytes: the batch of one AuditedOp.
        max_delayed: delayed records of all topics.
        max_delayed_bytes: their keys, values and headers together.
        max_delay_changes: records that one TransactOp delays or cancels.
        max_schedules: schedules of all topics.
        max_erase_keys: keys of one erasure.
        max_running_erasures: erasures that have not finished.
        max_erasure_bytes: the definitions of the erasures that are kept for backups; the oldest ones go.
        step_rows: rows one operation may delete per table (trimming, deletion,
            expiry), so that one entry never takes long.
        scan_rows: rows one operation may look at to find those to delete.
    """

    max_topics: int = 1000
    max_partitions_per_topic: int = 1024
    max_partitions: int = 16384
    default_partitions: int = 1
    max_record_bytes: int = 16 << 20
    max_groups: int = 10_000
    max_members_per_group: int = 1_000
    max_members: int = 20_000
    max_flows: int = 1_000_000
    max_retries: int = 1_000_000
    max_marks_per_topic: int = 1_000_000
    max_marks: int = 4_000_000
    max_settled_ahead: int = 1 << 20
    max_settle_runs: int = 4_096
    max_settle_retries: int = 1_024
    max_dead_bytes: int = 1 << 20
    max_transaction_bytes: int = 16 << 20
    max_producers: int = 1_000_000
    max_batches_per_append: int = 1024
    max_grants: int = 100_000
    max_tokens: int = 100_000
    max_grants_per_change: int = 1_000
    max_quotas: int = 10_000
    max_routes: int = 1_000
    max_route_sources: int = 20_000
    max_named_replays: int = 1_000
    max_backlog_limits: int = 8
    max_audit_bytes: int = 64 << 10
    max_delayed: int = 1_000_000
    max_delayed_bytes: int = 1 << 30
    max_delay_changes: int = 4_096
    max_schedules: int = 10_000
    max_erase_keys: int = 1_000
    max_running_erasures: int = 100
    max_erasure_bytes: int = 64 << 20
    step_rows: int = 256
    scan_rows: int = 1000


#: Released limits never change: a different value needs a new feature level. Proposers keep their
#: operations within ``StateLimits()``, which every level allows.
_OF_LEVEL: Mapping[int, StateLimits] = {
    1: StateLimits(),
    2: StateLimits(),
    3: StateLimits(),
    4: StateLimits(),
    5: StateLimits(),
}


def limits_of(level: int) -> StateLimits:
    """Return the limits of a known feature level."""
    return _OF_LEVEL[level]
