"""Decides whether a record is running, waiting or stuck, for the findings, the diagnosis and the metrics.

A scrape calls this on its own thread, so the code changes nothing, and copies what it iterates over.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import NamedTuple

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.log.lag import FlowLag, LagReader
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder, Lease
from holdfast.cluster.group_definition import Semantics
from holdfast.common import held_marks
from holdfast.storage.retries import MAX_ERRORS, NEVER_US, RetryRow
from holdfast.v1 import groups_pb2
from holdfast.v1.groups_pb2 import RecordStatus

RUNNING, WAITING = groups_pb2.RECORD_STATUS_RUNNING, groups_pb2.RECORD_STATUS_WAITING
RETRYING, STUCK = groups_pb2.RECORD_STATUS_RETRYING, groups_pb2.RECORD_STATUS_STUCK

#: A call never counts as stuck before this many seconds, even if its worker has declared a shorter time.
_CALL_SECONDS = 300
#: A worker has this many seconds to report a timeout or to start a due record. A failed record counts as
#: stuck if it has not succeeded this long after its first failure.
_GRACE_SECONDS = 30
#: A record with this many failed attempts is stuck.
_FAILURES = 3
#: A retry policy with a limit ends by itself, so its failures count only this long after the first one.
_POLICY_SECONDS = 60
#: A record is stuck once its handler has postponed it both this often and for this many seconds.
_POSTPONEMENTS, _POSTPONED_SECONDS = 10, 3_600
#: An assessment examines at most this many leases in the whole group, but at least a few in each partition.
_MAX_LEASES, _FEW_LEASES = 20_000, 16


class Assessed(NamedTuple):
    """Describes a record that has failed, or that a member has probably begun ``held`` seconds ago."""

    status: RecordStatus
    retry: RetryRow | None
    holder: Holder | None = None
    held: float = 0.0

    def since_us(self, now_us: int) -> int:
        """Return when the record first failed or, without a failure, when its member began it."""
        return self.retry.first_failed_us if self.retry else now_us - int(self.held * 1_000_000)


class Assessment(NamedTuple):
    """Holds a partition's assessed records by offset, how many run, and the age of the oldest overdue one."""

    records: dict[int, Assessed]
    running: int = 0
    overdue_seconds: float = 0.0

    @property
    def stuck(self) -> int:
        """Count the records that need a person."""
        return sum(each.status == STUCK for each in self.records.values())


class _Call(NamedTuple):
    """Describes a record that a member has probably begun ``held`` seconds ago."""

    #: This is None for an at-most-once record, which the leader has settled and forgotten.
    offset: int | None
    holder: Holder
    held: float
    is_in_time: bool


def assess(lags: LagReader, lag: FlowLag, group: LiveGroup | None, now: float, now_us: int) -> Assessment:
    """Assess the unsettled records of one partition.

    Args:
        group: None: nobody is a member.
        now, now_us: the present on the group's clock, and along the log.
    """
    if not lag.records:
        return Assessment({})
    records = {offset: Assessed(_of_failed(row, lag, now_us), row) for offset, row in lags.retries(lag)}
    partition = None if group is None else group.state.partitions.get(lag.key)
    leases: list[Lease] = []
    if group is not None and partition is not None:
        most = max(_MAX_LEASES // (len(group.state.partitions.by_key) or 1), _FEW_LEASES)
        leases = partition.flow.leases.copy(most)
    runs_settled_record = False
    for offset, holder, held, is_in_time in _begun(group, lag, leases, now) if group else ():
        if offset is not None:
            row = records[offset].retry if offset in records else None
            is_running = is_in_time and not (row and _keeps_failing(row, lag, now_us, held))
            records[offset] = Assessed(RUNNING if is_running else STUCK, row, holder, held)
        elif is_in_time:
            # Such records may be from any partition, so one of them counts, and the others are not examined.
            runs_settled_record = True
            break
    waiting = {offset for offset, each in records.items() if each.status == WAITING}
    running = {offset: each.held for offset, each in records.items() if each.status == RUNNING}
    count = len(running) or int(runs_settled_record)
    is_held_back = lag.is_paused or (group and _is_held_back(group, lag.topic, now))
    if is_held_back or (lag.is_ordered and lag.first in waiting):
        return Assessment(records, count)

    def age_except(offsets: set[int]) -> float:
        oldest_us = lags.oldest_except(lag, offsets)
        return (max(now_us, lag.last_append_us) - oldest_us) / 1e6 if oldest_us else 0.0

    on_time, behind_calls = waiting | running.keys(), set[int]()
    if partition is not None and isinstance(partition.flow, KeyedFlow):
        queues = partition.flow.key_queues
        for queue_id, first in queues.waiting.copy().items():
            if first in waiting:
                on_time.update(queues.queues.get(queue_id) or ())
        busy = {it.queue_id for it in leases if it.queue_id and it.first in running}
        behind_calls.update(it.first for it in leases if it.queue_id in busy)
        for queue_id in busy:
            behind_calls.update(queues.queues.get(queue_id) or ())
    # Subtract a running call's duration from the lag of the records that must wait for that call, because
    # more workers could not start them. Any lag from before the call still counts.
    overdue, longest = age_except(on_time), max(running.values(), default=0.0)
    if lag.is_ordered and lag.first in running and group and (owner := records[lag.first].holder):
        overdue = max(0.0, overdue - min(running[lag.first], _allowed_seconds(group, owner)))
    elif behind_calls - on_time:
        overdue = max(age_except(on_time | behind_calls), overdue - longest)
    return Assessment(records, count, overdue)


def _keeps_failing(row: RetryRow, lag: FlowLag, now_us: int, held: float = 0.0) -> bool:
    """Tell whether a record's history makes it stuck. Its call, if any, began ``held`` seconds ago."""
    # An inbox parks a record at once, so a call that goes on has got its mark.
    if held < _GRACE_SECONDS and _waited_for_mark_us(row, now_us) >= held_marks.STUCK_SECONDS * 1e6:
        return True
    if row.is_postponed:
        return row.attempts >= _POSTPONEMENTS and now_us - row.first_failed_us > _POSTPONED_SECONDS * 1e6
    return row.due_us == NEVER_US or (row.attempts >= _FAILURES and not _is_left_to_policy(row, lag, now_us))


def _is_left_to_policy(row: RetryRow, lag: FlowLag, now_us: int) -> bool:
    return lag.max_attempts > 0 and now_us - row.first_failed_us < _POLICY_SECONDS * 1e6


def _waited_for_mark_us(row: RetryRow, now_us: int) -> int:
    """Return for how long an inbox has been parking a record, or 0 if its last outcome was another."""
    parks = [at for at, _ in takewhile(lambda error: error[1] == held_marks.HELD_MARK, reversed(row.errors))]
    if not parks or not row.is_postponed:
        return 0
    # A row keeps only its last errors. If all of them are parks, the first failure stands in for the first.
    return now_us - (row.first_failed_us if len(parks) == MAX_ERRORS else parks[-1])


def _of_failed(row: RetryRow, lag: FlowLag, now_us: int) -> RecordStatus:
    """Return the status of a failed record that no member has begun again."""
    if lag.is_paused and row.due_us != NEVER_US:
        # The record cannot succeed during the pause, so its age and its failures prove nothing.
        return WAITING if row.is_postponed else RETRYING
    if _keeps_failing(row, lag, now_us):
        return STUCK
    if row.is_postponed:
        return WAITING if now_us < row.due_us + _GRACE_SECONDS * 1e6 else RETRYING
    # A record that was lost with a member but has never failed is a suspect. It does not count as stuck,
    # because the group's diagnosis reports suspects separately.
    is_suspect = row.losses and not row.attempts
    is_recent = now_us - row.first_failed_us < _GRACE_SECONDS * 1e6
    return RETRYING if is_suspect or is_recent or _is_left_to_policy(row, lag, now_us) else STUCK


def _begun(group: LiveGroup, lag: FlowLag, leases: list[Lease], now: float) -> Iterator[_Call]:
    """Yield the records that members have probably begun. No other code of the assessment decides that.

    Members do not report when a call begins. So a member has begun the first records that it holds, as many
    as it has slots, at the earliest time at which it could. Records without an offset come last.
    """
    partition = group.state.partitions.get(lag.key)

    def calls(holder: Holder, offsets: Iterable[int | None], since: float | None) -> Iterator[_Call]:
        held = 0.0 if since is None else now - since
        is_in_time = held <= _time_limit(group, holder, now)
        for offset in offsets:
            is_extended = partition and offset is not None and now < partition.flow.extended_until(offset)
            yield _Call(offset, holder, held, is_in_time or bool(is_extended))

    used_slots = Counter[Holder]()
    for lease in leases:
        holder = lease.holder.lender or lease.holder
        if offsets := range(lease.first, lease.end)[: holder.concurrency - used_slots[holder]]:
            used_slots[holder] += len(offsets)
            yield from calls(holder, offsets, holder.began(lag.key, lease))
    if group.state.definition.semantics == Semantics.AT_MOST_ONCE:
        # These records have no leases. Only a member's lack of credits shows that it holds some.
        for member in _readers(group, lag.topic):
            if member.accepts_records and not member.holder.takes:
                yield from calls(member.holder, [None], member.holder.handouts.last_outcome)


def _allowed_seconds(group: LiveGroup, holder: Holder) -> float:
    """Return how long one call of a member may take."""
    definition = group.state.definition
    declared = max(definition.max_lease_ms, definition.ack_timeout_ms) / 1_000
    return max(_CALL_SECONDS, declared, holder.call_seconds + _GRACE_SECONDS)


def _time_limit(group: LiveGroup, holder: Holder, now: float) -> float:
    """Return how long a member may hold a begun record: for one call of each partition that takes a turn."""
    state, allowed = group.state, _allowed_seconds(group, holder)
    is_moving = holder.handouts.has_long_calls and now - holder.handouts.last_outcome <= allowed
    if not (state.owned and is_moving):
        return allowed
    # If a member runs one call at a time, each outcome that it sends proves that no call hangs.
    if holder.share.is_handler and holder.share.calls == 1:
        return math.inf
    turns = math.ceil(len(state.partitions.by_key) / (len(state.members.sessions) or 1) / holder.share.calls)
    return max(turns, 1) * allowed


def _readers(group: LiveGroup, topic: str) -> Iterator[Session]:
    return (it for it in list(group.state.members.sessions.values()) if it.hello.reads(topic))


def _is_held_back(group: LiveGroup, topic: str, now: float) -> bool:
    """Tell whether a topic's records wait on purpose: for a limit, or because their readers have paused."""
    readers = list(_readers(group, topic))
    if asking := [it for it in readers if it.accepts_records]:
        has_room = any(it.holder.takes for it in asking)
        return group.sending.limits.is_used_up(now) or (
            has_room and bool(group.state.partitions.limits.waiting)
        )
    return bool(readers) and all(map(_has_chosen_to_pause, readers))


def _has_chosen_to_pause(member: Session) -> bool:
    """Tell whether an application has paused. Handlers pause only after failures, and others when full."""
    holder = member.holder
    return member.paused and not (member.breaker_is_open or holder.share.is_handler or holder.in_flight)
