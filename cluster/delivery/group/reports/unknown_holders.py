"""Decides whether the leader knows every member that may be handling a group's records.

A discard, an erasure and the wait for a pause all ask this one rule. The first two warn of any doubt. The
wait stays open only for a doubt that ends by itself, because it could otherwise never succeed.
"""

from __future__ import annotations

from enum import Enum, auto

from holdfast.cluster.delivery.group.live_groups import LiveGroups
from holdfast.cluster.delivery.group.shared.state import GroupState
from holdfast.cluster.delivery.membership.members import Seat
from holdfast.cluster.group_definition import Semantics
from holdfast.storage import group_members
from holdfast.storage.port import Reader


class Holders(Enum):
    """Says what the leader knows of the members that have a group's records."""

    #: Every record that a member has is leased to it.
    KNOWN = auto()
    #: A member may still claim records, or has lost its leases by silence and may still answer.
    AWAITED = auto()
    #: A member may have records without leases, and the leader expects no word of them. The member has been
    #: away or silent for too long, its call hangs, or its records were settled before their delivery.
    OUT_OF_REACH = auto()


def holders_of(reader: Reader, name: str, live: LiveGroups) -> Holders:
    """Tell what the leader knows of a group's holders. The group need not be in memory."""
    group = live.groups.get(name)
    seats = {} if group is None else group.state.members.seats
    may_claim = any(_may_claim(seats.get(member)) for member in group_members.ids(reader, name))
    if may_claim or live.silences.awaited_for(name, live.now):
        return Holders.AWAITED
    return Holders.OUT_OF_REACH if group is not None and _is_out_of_reach(group.state) else Holders.KNOWN


def _may_claim(seat: Seat | None) -> bool:
    if seat is None:
        return True
    session = seat.session or seat.ghost
    return not (seat.waited or seat.leased_until or (session is not None and session.welcomed))


def _is_out_of_reach(state: GroupState) -> bool:
    if state.definition.semantics == Semantics.AT_MOST_ONCE:
        return not state.members.empty
    sessions = (seat.session for seat in state.members.seats.values() if not seat.over)
    return any(it is None or it.silent or not it.welcomed or it.holder.is_stalled for it in sessions)
