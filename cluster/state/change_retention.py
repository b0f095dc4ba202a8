"""Bounds the unlisted changes by size and age, and removes the annexes of audit records that are gone."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from holdfast.cluster.names import AUDIT_TOPIC
from holdfast.cluster.state.context import EntryContext
from holdfast.storage import changes, partitions, topics
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2

#: A cluster without security keeps its changes for this long.
UNSECURED_KEEP_US = 90 * 86_400 * 1_000_000


def keep_unlisted(context: EntryContext, message: bytes) -> None:
    """Store an unlisted change. The oldest ones make room for it, so that it is never refused."""
    w = context.w
    changes.add(w, context.index, context.time_us, message)
    while changes.totals(w).size > context.limits.max_unlisted_bytes:
        first = next(changes.oldest(w))
        changes.remove(w, first)
        changes.set_displaced(w, first.time_us)


def plan_change_expiry(r: Reader, now_us: int, *, is_secure: bool) -> log_pb2.Op | None:
    """Plan the next step of expiry, or return None if nothing has expired.

    Args:
        is_secure: the changes from before the cluster was secured follow the audit topic's retention.
    """
    topic = topics.find(r, AUDIT_TOPIC)
    keep_us = (topic.retention_ms * 1_000 if topic else 0) if is_secure else UNSECURED_KEEP_US
    before_us = max(now_us - keep_us, 0) if keep_us else 0
    # Skip changes that a wrong clock has dated into the future, or they would keep all later ones.
    first = next((each for each in changes.oldest(r) if each.time_us <= now_us), None)
    if (first is None or first.time_us >= before_us) and not any(_orphaned_annexes(r)):
        return None
    return log_pb2.Op(expire_changes=log_pb2.ExpireChangesOp(before_us=before_us))


def expire_changes(context: EntryContext, op: log_pb2.ExpireChangesOp) -> log_pb2.OpResult:
    """Delete old unlisted changes and orphaned annexes. The result says ``more`` after a full step."""
    w, step = context.w, context.limits.step_rows
    examined = islice(changes.oldest(w), context.limits.scan_rows)
    expired = list(islice((each for each in examined if each.time_us < op.before_us), step))
    orphans = list(islice(_orphaned_annexes(w), step))
    for change in expired:
        changes.remove(w, change)
    for key in orphans:
        changes.remove_annex(w, key)
    if 0 < changes.totals(w).displaced_us < op.before_us:
        changes.set_displaced(w, 0)
    return log_pb2.OpResult(more=step in (len(expired), len(orphans)))


def _orphaned_annexes(r: Reader) -> Iterator[bytes]:
    topic = topics.find(r, AUDIT_TOPIC)
    if topic is None:
        return changes.annexes_before(r, topics.next_id(r), 0)
    state = partitions.read_state(r, topic.id, 0)
    return changes.annexes_before(r, topic.id, state.start_offset if state else 0)
