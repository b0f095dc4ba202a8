"""Decides whether a record is running, waiting or stuck, for the findings, the diagnosis and the metrics.

A scrape calls this on its own thread, so the code changes nothing, and copies what it iterates over.
The rules for a record's history are in ``log/stuck_times.py``. No step here reads each failed record.
"""

from __future__ import annotations

import heapq
import math
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.log.failed_records import NO_FAILED_RECORDS
from holdfast.cluster.delivery.log.lag import FlowLag, LagReader
from holdfast.cluster.delivery.log.stuck_times import GRACE_SECONDS, held_mark_from, keeps_failing_from
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.delivery.partition.key_queues import KeyQueues
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder, Lease
from holdfast.cluster.group_definition import Semantics
from holdfast.storage.retries import RetryRow
from holdfast.v1 import groups_pb2
from holdfast.v1.groups_pb2 import RecordStatus

RUNNING, WAITING = groups_pb2.RECORD_STATUS_RUNNING, groups_pb2.RECORD_STATUS_WAITING
RETRYING, STUCK = groups_pb2.RECORD_STATUS_RETRYING, groups_pb2.RECORD_STATUS_STUCK

#: A call never counts as stuck before this many seconds, even if its worker has declared a shorter time.
_CALL_SECONDS = 300
#: An assessment examines at most this many leases in the whole group, but at least a few in each partition.
_MAX_LEASES, _FEW_LEASES = 20_000, 16


class Assessed(NamedTuple):
    """Describes a record that has failed, or that a member has probably begun ``held`` seconds ago."""

    status: RecordStatus
    first_failed_us: int | None
    holder: Holder | None = None
    held: float = 0.0

    def since_us(self, now_us: int) -> int:
        """Return when the record first failed or, without a failure, when its member began it."""
        return now_us - int(self.held * 1_000_000) if self.first_failed_us is None else self.first_failed_us


class Assessment(NamedTuple):
    """Assesses the failed and the begun records of one partition at the time ``now_us``.

    Attributes:
        begun: the records that members have probably begun, by offset.
        running: how many records run.
        overdue_seconds: the age of the oldest overdue record.
    """

    lag: FlowLag
    now_us: int
    begun: dict[int, Assessed]
    running: int = 0
    overdue_seconds: float = 0.0

    @property
    def assessed(self) -> int:
        """Count the records that have failed or are begun."""
        return len(self.lag.failed) + sum(each.first_failed_us is None for each in self.begun.values())

    @property
    def stuck(self) -> int:
        """Count the records that need a person."""
        failed = self.lag.failed
        count = failed.for_good if self.lag.is_paused else failed.count_stuck(self.now_us)
        for offset, each in self.begun.items():
            at_rest = self._at_rest(offset)
            count += (each.status == STUCK) - (at_rest is not None and at_rest.status == STUCK)
        return count

    def get(self, offset: int) -> Assessed | None:
        """Assess one record, or return None if it has neither failed nor been begun."""
        return self.begun.get(offset) or self._at_rest(offset)

    def has_status(self, offset: int, status: RecordStatus) -> bool:
        """Tell whether a record is assessed, and has this status."""
        return (found := self.get(offset)) is not None and found.status == status

    def oldest(self, status: RecordStatus, limit: int) -> list[tuple[int, int]]:
        """List the first failure and the offset of the oldest records of a status that nobody has begun."""
        if status == STUCK and not self.stuck:
            return []
        if status == RETRYING:
            by_age = self.lag.failed.unplanned_by_age(self.now_us)
        else:
            by_age = self.lag.failed.by_age(self.now_us if status == STUCK else None)
        found = (it for it in by_age if it[1] not in self.begun and self.has_status(it[1], status))
        return list(islice(found, limit))

    def _at_rest(self, offset: int) -> Assessed | None:
        """Assess a failed record as if no member had begun it again."""
        failed = self.lag.failed
        if (found := failed.get(offset, self.now_us)) is None:
            return None
        is_stuck, is_waiting = found.is_stuck, found.is_waiting
        if self.lag.is_paused:
            # A record cannot succeed during the pause, so its age and its failures prove nothing.
            is_stuck, is_waiting = offset in failed.for_good_offsets, offset in failed.postponed_offsets
        return Assessed(STUCK if is_stuck else WAITING if is_waiting else RETRYING, found.first_failed_us)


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
    found = Assessment(lag, now_us, {})
    if not lag.records:
        return found._replace(lag=lag._replace(failed=NO_FAILED_RECORDS))
    partition = None if group is None else group.state.partitions.get(lag.key)
    leases: list[Lease] = []
    if group is not None and partition is not None:
        most = max(_MAX_LEASES // (len(group.state.partitions.by_key) or 1), _FEW_LEASES)
        leases = partition.flow.leases.copy(most)
    runs_settled_record = False
    for offset, holder, held, is_in_time in _begun(group, lag, leases, now) if group else ():
        if offset is not None:
            row = lags.retry(lag, offset)
            status = RUNNING if is_in_time and not (row and _keeps_failing(row, lag, now_us, held)) else STUCK
            found.begun[offset] = Assessed(status, row.first_failed_us if row else None, holder, held)
        elif is_in_time:
            # Such records may be from any partition, so one of them counts, and the others are not examined.
            runs_settled_record = True
            break
    running = {offset: each.held for offset, each in found.begun.items() if each.status == RUNNING}
    found = found._replace(running=len(running) or int(runs_settled_record))
    is_held_back = lag.is_paused or (group and _is_held_back(group, lag.topic, now))
    if is_held_back or (lag.is_ordered and found.has_status(lag.first, WAITING)):
        return found

    on_time, behind_calls = set(running), set[int]()
    if partition is not None and isinstance(partition.flow, KeyedFlow):
        queues = partition.flow.key_queues
        # Only records that the leader has read can be queued, and a walk through all queues takes long.
        if lag.failed.postponed and _oldest_except(lags, found, on_time) < partition.flow.cursor:
            on_time.update(_behind_waiting(found, queues))
        busy = {it.queue_id for it in leases if it.queue_id and it.first in running}
        behind_calls.update(it.first for it in leases if it.queue_id in busy)
        for queue_id in busy:
            behind_calls.update(queues.queues.get(queue_id) or ())
    # Subtract a running call's duration from the lag of the records that must wait for that call, because
    # more workers could not start them. Any lag from before the call still counts.
    overdue, longest = _age_except(lags, found, on_time), max(running.values(), default=0.0)
    if lag.is_ordered and lag.first in running and group and (owner := found.begun[lag.first].holder):
        overdue = max(0.0, overdue - min(running[lag.first], _allowed_seconds(group, owner)))
    elif behind_calls - on_time:
        overdue = max(_age_except(lags, found, on_time | behind_calls), overdue - longest)
    return found._replace(overdue_seconds=overdue)


def _behind_waiting(found: Assessment, queues: KeyQueues) -> set[int]:
    """Return the records that are queued behind a waiting record of their key."""
    behind: set[int] = set()
    for queue_id in [at for at, queue in queues.queues.copy().items() if queue and len(queue) > 1]:
        if (first := queues.waiting.get(queue_id)) is not None and found.has_status(first, WAITING):
            behind.update(queues.queues.get(queue_id) or ())
    return behind


def _age_except(lags: LagReader, found: Assessment, skipped: set[int]) -> float:
    """Return the age of the oldest unsettled record that is neither waiting nor skipped, or 0."""
    lag, oldest_us = found.lag, found.lag.oldest_append_us
    if skipped or lag.failed.postponed:
        if (oldest := _oldest_except(lags, found, skipped)) == lag.end:
            return 0.0
        oldest_us = lags.append_time(lag, oldest)
    return (max(found.now_us, lag.last_append_us) - oldest_us) / 1e6


def _oldest_except(lags: LagReader, found: Assessment, skipped: set[int]) -> int:
    """Return the first unsettled offset that is neither waiting nor skipped, or the partition's end."""
    lag, postponed = found.lag, found.lag.failed.postponed_offsets
    # A postponed record waits unless it is late or begun, so the walk leaves out all postponed ones at once.
    sources = lags.unsettled(lag, postponed.chunks), lag.failed.late(found.now_us)
    begun = sorted(filter(postponed.__contains__, found.begun))
    return next((it for it in heapq.merge(*sources, begun) if it not in skipped), lag.end)


def _keeps_failing(row: RetryRow, lag: FlowLag, now_us: int, held: float) -> bool:
    """Tell whether a record's history makes it stuck, although a call began ``held`` seconds ago."""
    # An inbox parks a record at once, so a call that goes on has got its mark.
    if held < GRACE_SECONDS and now_us >= held_mark_from(row):
        return True
    return now_us >= keeps_failing_from(row, has_limit=lag.max_attempts > 0)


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
                yield from calls(member.holder, [None], member.holder.lease_times.last_outcome)


def _allowed_seconds(group: LiveGroup, holder: Holder) -> float:
    """Return how long one call of a member may take."""
    definition = group.state.definition
    declared = max(definition.max_lease_ms, definition.ack_timeout_ms) / 1_000
    return max(_CALL_SECONDS, declared, holder.call_seconds + GRACE_SECONDS)


def _time_limit(group: LiveGroup, holder: Holder, now: float) -> float:
    """Return how long a member may hold a begun record: for one call of each partition that takes a turn."""
    state, allowed = group.state, _allowed_seconds(group, holder)
    is_moving = holder.lease_times.has_long_calls and now - holder.lease_times.last_outcome <= allowed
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
