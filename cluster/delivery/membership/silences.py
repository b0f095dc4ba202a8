"""Remembers the members that have fallen silent while they held records, and may still be handling them.

Suppose that a caller of ``Receive`` has ten records, needs 5 s for each, and has a lease of 30 s::

    time  event                                  a wait for a pause
       0  the caller gets its records            goes on, because they are leased
      30  the lease ends; four calls are left    goes on, because the caller is silent
      50  the caller acknowledges its records    succeeds
      90  (if the caller has never answered)     succeeds, and names the caller

A stream answers with any message. A caller has no way to learn that its lease has ended, and goes on with the
rest of its response. So it has answered only when it has sent an outcome for each record that it has lost.

This belongs to the leader and not to a group, because a group without members leaves the leader's memory.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.membership.sessions import Session

#: The leader expects an answer for this many seconds after a member's lease has ended.
AWAITED_S = 60.0
#: The leader can name a member for this many seconds after its lease has ended.
_NAMED_S = 600.0
#: Beyond this many members and records, the leader forgets the silences that began first.
_MOST = 100_000

#: This is a partition and an offset.
Place = tuple[PartitionKey, int]
#: This is a stream's member id, or the session and the number of a caller's lease.
_Who = str | tuple[str, int]


@dataclass(frozen=True, slots=True)
class _Silence:
    name: str
    lease_ended: float
    unanswered: set[Place]


class Silences:
    """Holds the silent members of all groups of a leader."""

    def __init__(self) -> None:
        self._of_groups: dict[str, dict[_Who, _Silence]] = {}
        #: This has the size of each silence, in the order in which the leases ended.
        self._sizes: OrderedDict[tuple[str, _Who], int] = OrderedDict()
        self._size = 0

    @property
    def used(self) -> float:
        """Return the used share of the bound on members and records. Any thread may call this."""
        return self._size / _MOST

    @property
    def groups(self) -> set[str]:
        """Return the names of the groups that may have silent members."""
        return set(self._of_groups)

    def note_stream(self, group: str, member: str, name: str, now: float) -> None:
        """Note that a member with a stream has lost its leases, without having said anything."""
        self._add(group, member, _Silence(name or member, now, set()))

    def note_caller(self, group: str, session: Session, lost: set[Place], now: float) -> None:
        """Note that a receiver's caller has lost the leases of some records."""
        stored = session.stored
        lease = (session.id, session.holder.lease) if stored is None else (stored.session, stored.number)
        # Extended leases end later than the others of their caller.
        if earlier := self._of_groups.get(group, {}).get(lease):
            lost = lost | earlier.unanswered
        self._add(group, lease, _Silence(session.name, now, lost))

    def note_message(self, group: str, member: str) -> None:
        """Note that a member has answered on its stream, or has returned with a new one."""
        self._forget(group, member)

    def note_outcomes(self, group: str, lease: tuple[str, int], places: Iterable[Place]) -> None:
        """Note a caller's acks and nacks for records of a lease, whether the group accepted them or not."""
        if silence := self._of_groups.get(group, {}).get(lease):
            silence.unanswered.difference_update(places)
            if not silence.unanswered:
                self._forget(group, lease)

    def names(self, group: str, now: float, within: float = _NAMED_S) -> set[str]:
        """Name a group's silent members whose leases have ended within so many seconds."""
        return {it.name for it in self._of_groups.get(group, {}).values() if now < it.lease_ended + within}

    def awaited_for(self, group: str, now: float) -> float:
        """Return for how many more seconds the leader expects an answer from a group's silent members."""
        newest = next(reversed(self._of_groups.get(group, {}).values()), None)
        return 0.0 if newest is None else max(newest.lease_ended + AWAITED_S - now, 0.0)

    def _add(self, group: str, who: _Who, silence: _Silence) -> None:
        self._forget(group, who)
        while self._sizes:
            its_group, oldest = next(iter(self._sizes))
            age = silence.lease_ended - self._of_groups[its_group][oldest].lease_ended
            if self._size < _MOST and age < _NAMED_S:
                break
            self._forget(its_group, oldest)
        self._of_groups.setdefault(group, {})[who] = silence
        self._sizes[group, who] = size = 1 + len(silence.unanswered)
        self._size += size

    def _forget(self, group: str, who: _Who) -> None:
        if size := self._sizes.pop((group, who), 0):
            self._size -= size
            del self._of_groups[group][who]
            if not self._of_groups[group]:
                del self._of_groups[group]
