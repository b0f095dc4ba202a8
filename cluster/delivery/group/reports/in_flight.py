"""Counts the records that a group's workers may still be handling, for those who wait for a pause."""

from __future__ import annotations

from itertools import islice
from math import ceil

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.live_groups import LiveGroups
from holdfast.cluster.delivery.group.reports.stuck import member_name
from holdfast.cluster.delivery.group.reports.unknown_holders import Holders, holders_of
from holdfast.cluster.delivery.membership.silences import AWAITED_S
from holdfast.cluster.state.group_view import stored, unknown_group
from holdfast.cluster.state.replay_view import find_replay
from holdfast.storage import groups
from holdfast.storage.port import Reader
from holdfast.v1 import groups_pb2, log_pb2

#: An answer names at most this many silent members.
_MOST_SILENT = 10


def count_in_flight(reader: Reader, name: str, live: LiveGroups) -> groups_pb2.InFlight:
    """Count the leased records of a group and of its named replay. The count is 0 only if nobody is awaited.

    For example, a new leader has no leases until the members have returned and claimed their records.

    Raises:
        UnknownGroupError: there is none of this name.
    """
    about, names = _with_replay(reader, name)
    loaded = [live.groups[each] for each in names if each in live.groups]
    records = sum(map(_leased, loaded))
    is_known = records > 0 or (
        all(map(_has_stored_outcomes, loaded))
        and all(holders_of(reader, each, live) is not Holders.AWAITED for each in names)
    )
    silent = {member for each in names for member in live.silences.names(each, live.now)}
    return groups_pb2.InFlight(
        records=records if is_known else None,
        paused=about.paused_at_us > 0,
        silent_members=sorted(silent)[:_MOST_SILENT],
        awaited_ms=ceil(1_000 * max(live.silences.awaited_for(each, live.now) for each in names)),
        term=live.term,
    )


def holding_members(reader: Reader, name: str, live: LiveGroups, limit: int) -> list[str]:
    """Name up to ``limit`` members that keep a wait for a group or its named replay open."""
    _, names = _with_replay(reader, name)
    holders = {
        lease.holder: group
        for group in filter(None, map(live.groups.get, names))
        for partition in group.state.partitions
        for lease in partition.flow.leases
    }
    found = {member_name(group, holder) for holder, group in islice(holders.items(), limit)}
    return sorted(found.union(*(live.silences.names(each, live.now, AWAITED_S) for each in names)))[:limit]


def _with_replay(reader: Reader, name: str) -> tuple[log_pb2.GroupRow, list[str]]:
    """Return a group's row, and the names of the group and of its named replay's hidden group."""
    if (row := groups.read(reader, name)) is None:
        raise unknown_group(name)
    about, names = stored(row), [name]
    if about.replay and (replay := find_replay(reader, about.replay)):
        names.append(replay.hidden_group)
    return about, names


def _leased(group: LiveGroup) -> int:
    """Count the records of members and transactions, including those of members that are reconnecting."""
    return sum(
        partition.owed + sum(lease.end - lease.first for lease in partition.flow.leases)
        for partition in group.state.partitions
    )


def _has_stored_outcomes(group: LiveGroup) -> bool:
    """Tell whether the leader has read a group's rows, and has stored all its outcomes."""
    settling = group.settling
    return not group.waits_for_rows and settling.in_flight is None and settling.waiting_since is None
