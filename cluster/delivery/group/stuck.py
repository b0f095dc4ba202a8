"""Finds the records that hold a group up: those that have failed, and those that a member holds for long."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.log.lag import FlowLag, LagReader
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder, Lease
from holdfast.cluster.group_definition import Ordering
from holdfast.cluster.state.group_view import definition_of
from holdfast.cluster.state.retry_view import Place, waiting
from holdfast.storage import groups
from holdfast.storage.port import Reader
from holdfast.storage.retries import RetryRow

#: The bounds of one search: partitions, failed records, and leases that it reads.
_MAX_PARTITIONS = 1_024
_MAX_FAILED = 1_000
_MAX_LEASES = 4_000


class Stuck(NamedTuple):
    """Describes one record; ``StuckRecord`` in monitoring.proto explains the fields."""

    since_us: int
    topic: str
    place: Place
    retry: RetryRow | None
    member: str = ""
    held_up: int = 0


def find_stuck(
    reader: Reader, name: str, group: LiveGroup | None, *, now: float, now_us: int, held: float, limit: int
) -> list[Stuck]:
    """Return the records that have been stuck longest.

    Args:
        group: None: nobody is a member.
        now, now_us: the present on the group's clock, and along the log.
        held: seconds after which a record that has not failed counts.

    Raises:
        UnknownGroupError: there is none of this name.
        DamagedRowError: a row that is needed is damaged.
    """
    lags = {each.key: each for each in islice(LagReader(reader).group(name), _MAX_PARTITIONS)}
    found = {
        each.place: Stuck(each.row.first_failed_us, each.topic, each.place, each.row)
        for each in waiting(reader, name, limit=_MAX_FAILED).found
    }
    if group is not None:
        for place, topic, seconds in _held_records(group, lags, now):
            if seconds >= held:
                found.setdefault(place, Stuck(now_us - int(seconds * 1_000_000), topic, place, None))
    row = groups.read(reader, name)
    definition = None if row is None else definition_of(row)
    in_order = definition is None or definition.ordering == Ordering.PARTITION
    oldest = heapq.nsmallest(limit, found.values(), key=lambda each: (each.since_us, each.place))
    return [_complete(each, group, lags.get(each.place[:2]) if in_order else None) for each in oldest]


def member_name(group: LiveGroup, holder: Holder) -> str:
    """Return the name of the member behind a holder of leases, or its id if it has no name or is away."""
    holder = holder.lender or holder
    for session in group.state.members.sessions.values():
        if session.holder is holder:
            return session.name
    return holder.id


def _held_records(
    group: LiveGroup, lags: dict[tuple[int, int], FlowLag], now: float
) -> Iterator[tuple[Place, str, float]]:
    """Yield each member's oldest record in each partition, with the seconds for which it has held it."""
    behind = [each for each in group.state.partitions if each.key in lags and lags[each.key].records]
    for partition in behind:
        oldest: dict[Holder, Lease] = {}
        # Leases are stored in the order of their delivery.
        for lease in islice(partition.flow.leases, _MAX_LEASES // len(behind)):
            oldest.setdefault(lease.holder, lease)
        for holder, lease in oldest.items():
            began = holder.handouts.of(lease.lease)
            if began is not None:
                yield (*partition.key, lease.first), partition.flow.topic, now - began


def _complete(stuck: Stuck, group: LiveGroup | None, ordered: FlowLag | None) -> Stuck:
    """Add the member, and the number of records behind; ``ordered`` is the lag of an ordered partition."""
    offset = stuck.place[2]
    if ordered is not None:
        stuck = stuck._replace(held_up=max(0, min(ordered.records, ordered.end - offset) - 1))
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
