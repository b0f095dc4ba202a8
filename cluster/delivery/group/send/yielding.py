"""Keeps a waiting record from a member in which it has been stuck, if another member can take it.

A member whose call has exceeded ``max_lease`` gets its credits back, although that call may still hang. It
would then get the same records for ever. So among the readers of a flow, the member that was stuck with a
waiting record longest ago, or never, goes first. But no retry is left to a member that refuses retries.

For example, A and B have one slot each, and B hangs for good:

    time  event                                     stuck with record 7  who gets record 7
    10    record 7 exceeds the limit in A           A at 10, B never     B
    12    A's call ends, and B is sent record 7     A at 10, B at 12     (B holds it)
    17    B gives record 7 back without a call      A at 10, B at 12     A

One reader always has the earliest time, so the members cannot all leave a flow to each other. Once its old
records are taken, a hanging member gets new ones, because only a finished call shows that it works again.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from holdfast.cluster.delivery.group.shared.notifications import Notifications
from holdfast.cluster.delivery.group.shared.state import GroupState
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.leases import Holder

_NEVER = -math.inf


class Yielding:
    """Decides which flows a member leaves to the others.

    Args:
        sessions: a live view of the streams that may be sent records.
    """

    def __init__(self, state: GroupState, notifications: Notifications, sessions: Iterable[Session]) -> None:
        self._state = state
        self._notifications = notifications
        self._sessions = sessions
        self._waiting: dict[Session, None] = {}

    def keep(self, session: Session, flows: list[Flow]) -> list[Flow]:
        """Return the flows that a member does not leave to another."""
        if not session.holder.stuck:
            return flows
        session.holder.stuck.forget_ended(self._is_retrying)
        kept = [flow for flow in flows if not self._yields(session, flow)]
        if len(kept) < len(flows):
            self._waiting[session] = None
        return kept

    def note_delivery(self, holder: Holder, flows: Iterable[Flow], now: float) -> None:
        """Remember a stalled member's records, except those that must wait for another of their key."""
        if self._state.owned or holder.settles_whole:
            return
        for flow in flows:
            leases = flow.leases.of(holder)
            heads = {it.queue_id: it.first for it in reversed(leases) if it.queue_id}
            keyless = (it.end - 1 for it in leases if not it.queue_id)
            holder.stuck.note_delivery(flow.key, [*heads.values(), *keyless], now)

    def wake(self) -> None:
        """Wake the members that have left a flow to another, which may no longer take records."""
        if self._waiting:
            waiting, self._waiting = self._waiting, {}
            self._notifications.ask(waiting)

    def _is_retrying(self, key: PartitionKey, offset: int) -> bool:
        partition = self._state.partitions.get(key)
        return partition is not None and offset in partition.flow.retrying

    def _yields(self, session: Session, flow: Flow) -> bool:
        if (at := self._stuck_at(session, flow)) == _NEVER:
            return False
        without_retries = self._stuck_at(session, flow, counts_retries=False)
        return any(
            self._stuck_at(other, flow) < (at if self._takes_retries(other) else without_retries)
            for other in self._sessions
            if self._will_read(other, flow)
        )

    def _stuck_at(self, session: Session, flow: Flow, *, counts_retries: bool = True) -> float:
        """Return when a member was last stuck with one of the records that now wait in a flow."""
        holder, stamp_us = session.holder, self._state.context.stamp_us()

        def waits(offset: int) -> bool:
            if offset in flow.retrying:
                return counts_retries and flow.may_retry(offset, holder, stamp_us)
            return offset not in flow.window and flow.leases.at(offset) is None

        return max((at for offset, at in holder.stuck.times(flow.key) if waits(offset)), default=_NEVER)

    def _takes_retries(self, session: Session) -> bool:
        """Tell whether a member takes retries. A stalled one refuses them while any tenant waits."""
        return not (session.holder.gives_way and self._state.partitions.limits.has_waiting)

    def _will_read(self, session: Session, flow: Flow) -> bool:
        """Tell whether a member takes records of a flow now, or after calls whose time is limited."""
        holder = session.holder
        has_room_soon = holder.takes or bool(holder.in_flight and self._state.definition.max_lease_ms)
        return session.accepts_records and has_room_soon and session.hello.reads(flow.topic)
