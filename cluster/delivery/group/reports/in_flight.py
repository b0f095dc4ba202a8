"""Counts the records that a group's workers may still be handling, for those who wait for a pause."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.reports.stuck import member_name
from holdfast.cluster.delivery.membership.members import Seat
from holdfast.cluster.state.group_view import stored, unknown_group
from holdfast.cluster.state.replay_view import find_replay
from holdfast.storage import group_members, groups
from holdfast.storage.port import Reader
from holdfast.v1 import groups_pb2, log_pb2


def count_in_flight(reader: Reader, name: str, live: Mapping[str, LiveGroup]) -> groups_pb2.InFlight:
    """Count the leased records of a group and of its named replay. The count is 0 only if that is certain.

    For example, a new leader has no leases until the members have returned and claimed their records.

    Raises:
        UnknownGroupError: there is none of this name.
    """
    about, names = _with_replay(reader, name)
    records = sum(_leased(live[each]) for each in names if each in live)
    is_known = records > 0 or all(
        _is_up_to_date(live.get(each), group_members.ids(reader, each)) for each in names
    )
    return groups_pb2.InFlight(records=records if is_known else None, paused=about.paused_at_us > 0)


def holding_members(reader: Reader, name: str, live: Mapping[str, LiveGroup], limit: int) -> list[str]:
    """Name up to ``limit`` members that hold records of a group or of its named replay."""
    _, names = _with_replay(reader, name)
    holders = {
        lease.holder: group
        for group in filter(None, map(live.get, names))
        for partition in group.state.partitions
        for lease in partition.flow.leases
    }
    return sorted({member_name(group, holder) for holder, group in islice(holders.items(), limit)})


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


def _is_up_to_date(group: LiveGroup | None, member_ids: list[str]) -> bool:
    """Tell whether the leader has read a group's rows, has stored its outcomes, and expects no claims."""
    if group is None:
        return not member_ids
    settling = group.settling
    if group.waits_for_rows or settling.in_flight is not None or settling.waiting_since is not None:
        return False
    return not any(_may_claim(group.state.members.seats.get(member)) for member in member_ids)


def _may_claim(seat: Seat | None) -> bool:
    if seat is None:
        return True
    session = seat.session or seat.ghost
    return not (seat.waited or seat.leased_until or (session is not None and session.welcomed))
