"""Ties each outcome to one delivery, so that it never counts for a later delivery of the same record. No I/O.

A lease cannot identify a delivery, because a record that is kept over a reconnection gets another lease.
So the member numbers its deliveries itself.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from itertools import repeat
from typing import Any

from holdfast.client.consuming.in_flight import InFlightRecords, Place
from holdfast.client.model.types import Acknowledger, Record

#: Entries of a partition that may pile up before those of finished records are dropped.
_SLACK = 64


class Delivery:
    """Stands for the member in ``Record.subscription``, and adds the number of the record's delivery.

    A record is a tuple that programs unpack, so the number cannot be another field of it.
    """

    __slots__ = ("_member", "number")

    def __init__(self, member: Acknowledger, number: int) -> None:
        self._member = member
        self.number = number

    @property
    def subscription(self) -> Acknowledger:
        """Return the member itself, also if it is wrapped for other threads."""
        return getattr(self._member, "subscription", self._member)

    def ack(self, record: Record) -> Awaitable[None]:
        """Pass an ack on to the member, faster than ``__getattr__`` would."""
        return self._member.ack(record)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_member"), name)

    def __eq__(self, other: object) -> bool:
        return self._member == (other._member if isinstance(other, Delivery) else other)

    def __hash__(self) -> int:
        return hash(self._member)


def settled_through(record: Record, wrapper: Acknowledger) -> Record:
    """Return a copy of the same delivery whose outcomes go through a wrapper of its member."""
    source = record.subscription
    return record._replace(
        subscription=Delivery(wrapper, source.number) if type(source) is Delivery else wrapper
    )


class Deliveries:
    """Numbers a member's deliveries, and remembers the latest one of each record that may have come twice.

    Attributes:
        latest: these numbers, by partition and offset. It stays empty while offsets only rise.
    """

    def __init__(self, in_flight: InFlightRecords) -> None:
        self.latest: dict[Place, dict[int, int]] = {}
        self._in_flight = in_flight
        self._number = 0
        self._ends: dict[Place, int] = {}
        self._prune_at: dict[Place, int] = {}

    def begin(self, member: Acknowledger) -> Delivery:
        """Begin the next delivery, and return what its records refer to."""
        self._number += 1
        return Delivery(member, self._number)

    def add(self, place: Place, offsets: Sequence[int]) -> None:
        """Note ascending offsets of the present delivery."""
        if not offsets:
            return
        end = self._ends.get(place, 0)
        self._ends[place] = max(end, offsets[-1] + 1)
        if offsets[0] >= end:
            return
        latest = self.latest.setdefault(place, {})
        if len(latest) > self._prune_at.get(place, _SLACK):
            latest = self.latest[place] = {
                at: latest[at] for at in self._in_flight.unsettled(place) if at in latest
            }
            self._prune_at[place] = 2 * len(latest) + _SLACK
        latest.update(zip(offsets, repeat(self._number)))

    def came_after(self, record: Record, offset: int) -> bool:
        """Tell whether an offset of a record's partition has come again since that record's delivery."""
        latest, source = self.latest.get(record[:2]), record.subscription
        return latest is not None and type(source) is Delivery and latest.get(offset, 0) > source.number
