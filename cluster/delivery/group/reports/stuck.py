"""Finds the records that hold a group up: those that have failed, and those that a member holds for long."""

from __future__ import annotations

import heapq
from typing import NamedTuple

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.reports.assessment import RETRYING, STUCK, assess
from holdfast.cluster.delivery.log.lag import FlowLag, LagReader
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder
from holdfast.common.places import PlaceById
from holdfast.storage.port import Reader
from holdfast.storage.retries import RetryRow
from holdfast.v1.groups_pb2 import RecordStatus

#: A search starts no further partition once it has read this many rows.
_MAX_ROWS = 20_000
_URGENCY = {STUCK: 0, RETRYING: 1}


class Stuck(NamedTuple):
    """Describes one record; ``StuckRecord`` in monitoring.proto explains the fields."""

    since_us: int
    lag: FlowLag
    place: PlaceById
    retry: RetryRow | None
    status: RecordStatus
    member: str = ""
    held_up: int = 0


def find_stuck(
    reader: Reader, name: str, group: LiveGroup | None, *, now: float, now_us: int, held: float, limit: int
) -> list[Stuck]:
    """Return the records that have failed or are held for long: the stuck ones first, and then the oldest.

    Args:
        group: None: nobody is a member.
        now, now_us: the present on the group's clock, and along the log.
        held: seconds after which a record that has not failed counts, if it is its member's oldest.

    Raises:
        UnknownGroupError: there is none of this name.
        DamagedRowError: a row that is needed is damaged.
    """
    lags, found, looked = LagReader(reader), list[Stuck](), 0
    for lag in lags.group(name):
        listed: set[Holder | None] = set()
        assessed = assess(lags, lag, group, now, now_us)
        for offset in dict.fromkeys((*lag.failed.offsets, *assessed.begun)):
            it, retry = assessed.get(offset), lags.retry(lag, offset)
            if it and (retry or (it.held >= held and it.holder not in listed)):
                found.append(Stuck(it.since_us(now_us), lag, (*lag.key, offset), retry, it.status))
                listed.add(None if retry else it.holder)
        if (looked := looked + 1 + lag.retrying) >= _MAX_ROWS:
            break
    first = heapq.nsmallest(limit, found, key=lambda it: (_URGENCY.get(it.status, 2), it.since_us, it.place))
    return [_complete(each, group) for each in first]


def member_name(group: LiveGroup, holder: Holder) -> str:
    """Return the name of the member behind a holder of leases, or its id if it has no name or is away."""
    holder = holder.lender or holder
    for session in group.state.members.sessions.values():
        if session.holder is holder:
            return session.name
    return holder.id


def _complete(stuck: Stuck, group: LiveGroup | None) -> Stuck:
    """Add the member, and the number of records behind."""
    offset, lag = stuck.place[2], stuck.lag
    if lag.is_ordered:
        stuck = stuck._replace(held_up=max(0, min(lag.records, lag.end - offset) - 1))
    partition = None if group is None else group.state.partitions.get(stuck.place[:2])
    if group is None or partition is None:
        return stuck
    flow, lease = partition.flow, partition.flow.leases.at(offset)
    member = partition.failed_with.get(offset, "") if lease is None else member_name(group, lease.holder)
    if isinstance(flow, KeyedFlow):
        queues = flow.key_queues
        if lease is not None:
            queue = queues.queues.get(lease.queue_id) or ()
        else:
            queue = next((each for each in queues.queues.values() if each and each[0] == offset), ())
        in_run = 0 if lease is None else queues.shared.get(lease.queue_id, 0)
        stuck = stuck._replace(held_up=in_run + len(queue) - (lease is None and bool(queue)))
    return stuck._replace(member=member)
