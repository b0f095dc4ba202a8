"""Decides whether a record is running, waiting or stuck, for the findings, the diagnosis and the metrics.

A scrape calls this on its own thread, so the code changes nothing, and copies what it iterates over.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.log.lag import FlowLag, LagReader
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder
from holdfast.storage.retries import NEVER_US, RetryRow
from holdfast.v1 import groups_pb2
from holdfast.v1.groups_pb2 import RecordStatus

RUNNING, WAITING = groups_pb2.RECORD_STATUS_RUNNING, groups_pb2.RECORD_STATUS_WAITING
RETRYING, STUCK = groups_pb2.RECORD_STATUS_RETRYING, groups_pb2.RECORD_STATUS_STUCK

#: Every call may take this many seconds, even if its worker has declared no time or a shorter one.
_CALL_SECONDS = 300
#: A worker gets this long to report a timeout or to begin a due record, and a failed record to succeed.
_GRACE_SECONDS = 30
#: A record with this many failed attempts is stuck.
_FAILURES = 3
#: A record is stuck once its handler has postponed it both this often and for this many seconds.
_POSTPONEMENTS, _POSTPONED_SECONDS = 10, 3_600
#: The partitions of a group share this number of examined leases, but each gets a few.
_MAX_LEASES, _FEW_LEASES = 20_000, 16


class Assessed(NamedTuple):
    """Describes a record that has failed, or that a member has probably begun ``held`` seconds ago."""

    status: RecordStatus
    retry: RetryRow | None
    holder: Holder | None = None
    held: float = 0.0


class Assessment(NamedTuple):
    """Holds a partition's assessed records by offset, and the age of its oldest record that is overdue."""

    records: dict[int, Assessed]
    overdue_seconds: float = 0.0

    def count(self, status: RecordStatus) -> int:
        """Count the records in one status."""
        return sum(each.status == status for each in self.records.values())


def assess(lags: LagReader, lag: FlowLag, group: LiveGroup | None, now: float, now_us: int) -> Assessment:
    """Assess the unsettled records of one partition.

    Args:
        group: None: nobody is a member.
        now, now_us: the present on the group's clock, and along the log.
    """
    if not lag.records:
        return Assessment({})
    records = {offset: Assessed(_of_failed(row, now_us), row) for offset, row in lags.retries(lag)}
    partition = None if group is None else group.state.partitions.get(lag.key)
    if group is not None and partition is not None:
        for offset, holder, held, is_in_time in _calls(group, partition.flow, now):
            row = records[offset].retry if offset in records else None
            is_running = is_in_time and not (row and _keeps_failing(row, now_us))
            records[offset] = Assessed(RUNNING if is_running else STUCK, row, holder, held)
    waiting = {offset for offset, each in records.items() if each.status == WAITING}
    if (lag.is_ordered and lag.first in waiting) or (group and _is_held_back(group, lag.topic, now)):
        return Assessment(records)
    on_time = waiting | {offset for offset, each in records.items() if each.status == RUNNING}
    if partition is not None and isinstance(partition.flow, KeyedFlow):
        queues = partition.flow.key_queues
        for queue_id, first in queues.waiting.copy().items():
            if first in waiting:
                on_time.update(queues.queues.get(queue_id) or ())
    oldest_us = lags.oldest_except(lag, on_time)
    return Assessment(records, (max(now_us, lag.last_append_us) - oldest_us) / 1e6 if oldest_us else 0.0)


def _keeps_failing(row: RetryRow, now_us: int) -> bool:
    if row.is_postponed:
        return row.attempts >= _POSTPONEMENTS and now_us - row.first_failed_us > _POSTPONED_SECONDS * 1e6
    return row.attempts >= _FAILURES or row.due_us == NEVER_US


def _of_failed(row: RetryRow, now_us: int) -> RecordStatus:
    """Return the status of a failed record that no member has begun again."""
    if _keeps_failing(row, now_us):
        return STUCK
    if row.is_postponed:
        return WAITING if now_us < row.due_us + _GRACE_SECONDS * 1e6 else RETRYING
    # A record that has only been lost is a suspect, which the group's diagnosis reports.
    is_suspect = row.losses and not row.attempts
    is_recent = now_us - row.first_failed_us < _GRACE_SECONDS * 1e6
    return RETRYING if is_suspect or is_recent else STUCK


def _calls(group: LiveGroup, flow: Flow, now: float) -> Iterator[tuple[int, Holder, float, bool]]:
    """Yield the records that members have probably begun: offset, member, seconds, and whether in time."""
    definition, begun = group.state.definition, Counter[Holder]()
    shortest = max(_CALL_SECONDS, definition.max_lease_ms / 1_000, definition.ack_timeout_ms / 1_000)
    for lease in flow.leases.copy(max(_MAX_LEASES // (len(group.state.partitions.by_key) or 1), _FEW_LEASES)):
        holder = lease.holder.lender or lease.holder
        began = holder.began(flow.key, lease)
        held = 0.0 if began is None else now - began
        is_in_time = held <= max(shortest, holder.call_seconds + _GRACE_SECONDS)
        for offset in range(lease.first, lease.end)[: holder.concurrency - begun[holder]]:
            begun[holder] += 1
            yield offset, holder, held, is_in_time or now < flow.extended_until(offset)


def _is_held_back(group: LiveGroup, topic: str, now: float) -> bool:
    """Tell whether a topic's records wait on purpose: for a limit, or because their readers have paused."""
    readers = [it for it in list(group.state.members.sessions.values()) if it.hello.reads(topic)]
    if group.sending.rate_limit.is_used_up(now) and any(it.willing for it in readers):
        return True
    if group.state.partitions.limits.waiting and any(it.willing and it.holder.takes for it in readers):
        return True
    # A handler pauses only when it is in trouble, and a member that holds records may just be full.
    return bool(readers) and all(
        it.paused and not (it.breaker_is_open or it.holder.share.is_handler or it.holder.in_flight)
        for it in readers
    )
