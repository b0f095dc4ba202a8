"""Ties each outcome to one delivery, so that it never counts for a later delivery of the same record. No I/O.

A lease cannot identify a delivery, because a record that is kept over a reconnection gets another lease.
So the member numbers its deliveries itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat

from holdfast.client.consuming.in_flight import InFlightRecords, Place
from holdfast.client.model.delivery import SUBSCRIPTION_FIELD, Delivery
from holdfast.client.model.types import Acknowledger, Record

#: A partition may have this many spare entries in ``latest`` before those of settled records are dropped.
_SLACK = 64


def settled_through(record: Record, wrapper: Acknowledger) -> Record:
    """Return a copy of the same delivery whose outcomes go through a wrapper of its member."""
    source = record[SUBSCRIPTION_FIELD]
    if type(source) is not Delivery:
        return record._replace(subscription=wrapper)
    copy = Delivery(wrapper, source.number, source.sent_us)
    copy.broken_at = source.broken_at
    return record._replace(subscription=copy)


def break_run(record: Record) -> None:
    """Note that a record will be delivered again, so the later ones of its key and delivery must wait."""
    if record.key and type(source := record[SUBSCRIPTION_FIELD]) is Delivery and not is_behind_break(record):
        source.broken_at[record.topic, record.partition, record.key] = record.offset


def is_behind_break(record: Record) -> bool:
    """Tell whether an earlier record of the same key and delivery was nacked or lost."""
    if type(source := record[SUBSCRIPTION_FIELD]) is not Delivery or not source.broken_at:
        return False
    return source.broken_at.get((record.topic, record.partition, record.key), record.offset) < record.offset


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
        """Number the next delivery, and return the object through which its records are settled."""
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

    def was_redelivered(self, record: Record, offset: int) -> bool:
        """Tell whether an offset of a record's partition has come again since that record's delivery."""
        latest, source = self.latest.get(record[:2]), record[SUBSCRIPTION_FIELD]
        return latest is not None and type(source) is Delivery and latest.get(offset, 0) > source.number
