"""Finds the records that hold a group up: those that have failed, and those that a member holds for long."""

from __future__ import annotations

import heapq
from typing import NamedTuple

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.reports.survey import Survey
from holdfast.cluster.delivery.log.lag import FlowLag, Key, LagReader
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder
from holdfast.common.places import PlaceById
from holdfast.storage.port import Reader
from holdfast.storage.retries import RetryRow
from holdfast.v1.groups_pb2 import RecordStatus


class Stuck(NamedTuple):
    """Describes one record; ``StuckRecord`` in monitoring.proto explains the fields."""

    since_us: int
    lag: FlowLag
    place: PlaceById
    retry: RetryRow | None
    status: RecordStatus
    member: str = ""
    held_up: int = 0


def find_stuck(reader: Reader, survey: Survey, group: LiveGroup | None, *, held: float) -> list[Stuck]:
    """Return the records that have failed or are held for long: the stuck ones first, and then the oldest.

    Args:
        survey: a finished survey, whose ``limit`` bounds the list.
        group: None: nobody is a member.
        held: seconds after which a record that has not failed counts, if it is its member's oldest.

    Raises:
        DamagedRowError: a row that is needed is damaged.
    """
    found, listed = list(survey.urgent), set[tuple[Key, Holder | None]]()
    for each in survey.begun():
        record = each.assessed
        if record.first_failed_us is not None:
            found.append(each)
        elif record.held >= held and (each.lag.key, record.holder) not in listed:
            found.append(each)
            listed.add((each.lag.key, record.holder))
    lags, first = LagReader(reader), list[Stuck]()
    for lag, offset, record, since_us in heapq.nsmallest(survey.limit, found, key=lambda it: it.rank):
        retry = lags.retry(lag, offset)
        # A failed record without a row has been settled since the survey saw it.
        if retry or record.first_failed_us is None:
            first.append(_complete(Stuck(since_us, lag, (*lag.key, offset), retry, record.status), group))
    return first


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
            row = flow.retrying.get(offset)
            queue = (row and queues.queues.get(row.queue_id)) or ()
            queue = queue if queue and queue[0] == offset else ()
        in_run = 0 if lease is None else queues.shared.get(lease.queue_id, 0)
        stuck = stuck._replace(held_up=in_run + len(queue) - (lease is None and bool(queue)))
    return stuck._replace(member=member)
