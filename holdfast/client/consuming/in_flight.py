"""Tracks a member's in-flight records and their outcomes. No I/O, no clock.

A record is *open* from its delivery until the application reports its outcome. After a reconnection, the
member repeats its unconfirmed outcomes, and claims the records that the application still works on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby, repeat
from operator import countOf, itemgetter
from typing import NamedTuple

from holdfast.client.model.error_text import traceback_of
from holdfast.client.model.types import Record
from holdfast.v1 import bus_pb2

#: (topic, partition)
Place = tuple[str, int]

#: These getters return a record's (topic, partition), its partition and its offset.
_PLACE = itemgetter(0, 1)
_PARTITION = itemgetter(1)
_OFFSET = itemgetter(2)

#: The maximum number of nacks, releases or extensions in one Settle.
MAX_NACKS = 1_000

#: Brokers keep this many bytes of an error's UTF-8 text.
MAX_ERROR_BYTES = 200

#: The maximum of acks and offset runs in one message. Brokers accept 16,384 items of all kinds together.
MAX_ITEMS = 8_192

#: If a partition has more late acks than this, all are forgotten, and their records are handled again.
MAX_LATE = 200_000


class Nack(NamedTuple):
    """Holds an outcome that is not an ack."""

    kind: bus_pb2.NackKind
    delay_ms: int | None = None
    error: str = ""


_RELEASE = Nack(bus_pb2.NACK_KIND_RELEASE)

#: A record's outcome. None means an ack.
Outcome = Nack | None


class Slot:
    """Tracks the in-flight records of one assigned partition."""

    __slots__ = ("acked", "failed", "fence", "number", "open", "place")

    def __init__(self, number: int, place: Place, fence: int) -> None:
        self.number = number
        self.place = place
        self.fence = fence
        #: Maps each offset to ``lease << 1``. The low bit is set once the application has taken the record.
        self.open: dict[int, int] = {}
        #: The acknowledged offsets that are not sent yet, by lease.
        self.acked: dict[int, list[int]] = {}
        #: With ordering by partition, maps the offset of a failed record or dropped delivery to the number of
        #: the Settle that reports it (0 until sent). Later records are void until that Settle is answered or
        #: the offset is redelivered, because the broker sent them before it knew of the failure.
        self.failed: dict[int, int] = {}


class InFlightRecords:
    """Tracks the in-flight records of one member.

    Args:
        in_order: the group is ordered by partition, so a failure voids the partition's later records.
        claims_work: after a reconnection, claim the records that the application works on. Otherwise they are
            delivered again, unless they are acknowledged first.
    """

    in_order: bool

    def __init__(self, *, in_order: bool, claims_work: bool = True) -> None:
        self.in_order = in_order
        self._claims_work = claims_work
        #: With "at_most_once", records are settled before delivery, and no other member gets them. Such a
        #: record is open only until the application takes it, survives a reconnection, and has no outcome.
        self.settled_before = False
        self.slots: dict[int, Slot] = {}
        self.by_place: dict[Place, Slot] = {}
        #: The number of delivered records without an outcome.
        self.open = 0
        #: Records taken away while the application worked on them: (topic, partition, offset).
        self.lost: list[tuple[str, int, int]] = []
        self._nacks: list[tuple[Slot, int, int, Nack]] = []
        self._releases: list[tuple[Slot, int, int, Nack]] = []
        self._extensions: list[tuple[Slot, int, int, int]] = []
        self._number = 0
        self._told: dict[int, list[tuple[Slot, Sequence[int], Outcome]]] = {}
        self._held: dict[Place, dict[int, Outcome | bool]] = {}
        self._kept: dict[Place, set[int]] | None = None
        #: With ordering by partition, the offsets that an earlier nack voided while their claim was pending.
        self._dropped: dict[Place, set[int]] = {}
        #: These offsets were handled, but their lease or connection ended before the ack counted. They are
        #: acknowledged at once when they are delivered again.
        self._late: dict[Place, set[int]] = {}
        #: The unclaimed offsets that the application was working on when a connection broke.
        self._unclaimed: dict[Place, set[int]] = {}
        self._seek_generations: dict[Place, int] = {}
        #: These offsets were in flight during a seek, and have not been delivered since. A new leader would
        #: let their claims (lease 0) settle them, ahead of the earlier records that the seek brings back.
        self._before_seek: dict[Place, set[int]] = {}

    # -- from the broker --------------------------------------------------------------

    def deliver(self, slot_number: int, lease: int, offsets: Sequence[int]) -> Slot | None:
        """Note a delivery and return its slot; None if it is void and must be dropped."""
        slot = self.slots.get(slot_number)
        if slot is None or (slot.failed and self._is_void(slot, lease, offsets)):
            return None
        if self.settled_before:
            self.open += len(offsets)
        else:
            before = len(slot.open)
            self.take_away(slot, offsets)
            if self._late:
                offsets = self.ack_late(slot, lease, offsets)
            if self._unclaimed:
                self._unclaimed.get(slot.place, set()).difference_update(offsets)
            if self._before_seek:
                self._before_seek.get(slot.place, set()).difference_update(offsets)
            slot.open.update(zip(offsets, repeat(lease << 1)))
            self.open += len(slot.open) - before
        return slot

    def ack_late(self, slot: Slot, lease: int, offsets: Sequence[int]) -> Sequence[int]:
        """Acknowledge the offsets that were handled under an earlier lease; return the others."""
        late = self._late.get(slot.place, set())
        handled = late.intersection(offsets)
        if not handled:
            return offsets
        late -= handled
        if not late:
            del self._late[slot.place]
        slot.acked.setdefault(lease, []).extend(handled)
        return [offset for offset in offsets if offset not in handled]

    def _note_late(self, place: Place, offsets: Iterable[int]) -> None:
        late = self._late.setdefault(place, set())
        late.update(set(offsets) - self._before_seek.get(place, set()))
        if not late or len(late) > MAX_LATE:
            del self._late[place]

    def take_away(self, slot: Slot, offsets: Sequence[int]) -> None:
        """End the earlier deliveries of records that are delivered again after their lease expired.

        With ordering by partition, all later records are dropped too. The broker redelivers them, and they
        would otherwise be handled out of order.
        """
        if self.in_order:
            # Deliveries come in order, so the last one is the highest.
            if next(reversed(slot.open), -1) < offsets[0]:
                return
            void = [offset for offset in slot.open if offset >= offsets[0]]
        elif slot.open.keys().isdisjoint(offsets):
            return
        else:
            void = [offset for offset in offsets if offset in slot.open]
        for offset in void:
            if slot.open.pop(offset) & 1:
                # The application holds the earlier delivery, which it can no longer settle.
                self.lost.append((*slot.place, offset))

    def _is_void(self, slot: Slot, lease: int, offsets: Sequence[int]) -> bool:
        """Tell whether a delivery lies behind a failed record, and release it if so.

        Answers to later Settles do not end this state. Between two Settles the broker may have redelivered
        the voided records, and the member would drop those but accept the records after them.
        """
        first = min(slot.failed)
        if offsets[0] > first:
            # The release causes a redelivery even if the broker considers this delivery valid.
            self._releases.append((slot, lease, offsets[0], _RELEASE))
            slot.failed[offsets[0]] = 0
            return True
        if offsets[-1] >= first:
            slot.failed.clear()  # The failed record is back, so later deliveries are valid again.
        return False

    def places_of(self, numbers: Iterable[int]) -> dict[int, Place]:
        """Map slot numbers to partitions: the current slots, and former ones that these Settles named."""
        slots = (slot for number in numbers for slot, _, _ in self._told.get(number, ()))
        return {slot.number: slot.place for slot in (*self.slots.values(), *slots)}

    def came_late(self, numbers: Iterable[int], slot_number: int, first: int, last: int) -> None:
        """Remember the acks of these Settles that were refused because the lease had ended."""
        slot = self.slots.get(slot_number)
        if slot is None:
            return
        for number in numbers:
            for told_slot, offsets, outcome in self._told.get(number, ()):
                if told_slot is slot and outcome is None:
                    self._note_late(slot.place, [offset for offset in offsets if first <= offset <= last])

    def settled(self, number: int) -> None:
        """Forget a Settle that the broker has answered: it is durable, except for its refusals."""
        self._told.pop(number, None)
        for slot in self.slots.values():
            if slot.failed:
                slot.failed = {at: said for at, said in slot.failed.items() if said != number}

    def assign(self, parts: Iterable[bus_pb2.AssignedPartition]) -> None:
        """Replace the member's slots with a new assignment; records of removed slots are lost."""
        wanted = {part.slot: part for part in parts}
        for number in [number for number in self.slots if number not in wanted]:
            self._close(self.slots.pop(number))
        self.by_place = {slot.place: slot for slot in self.slots.values()}
        for number, part in wanted.items():
            if number not in self.slots:
                slot = Slot(number, (part.topic, part.partition), part.fence)
                self.slots[number] = self.by_place[slot.place] = slot
            else:
                self.slots[number].fence = part.fence
            if self._seek_generations.get((part.topic, part.partition)) not in (None, part.seek_generation):
                self._note_seek(self.slots[number])
        self._seek_generations = {self.slots[n].place: part.seek_generation for n, part in wanted.items()}
        self._before_seek = {place: old for place, old in self._before_seek.items() if place in self.by_place}
        if self._kept is not None:
            self._take_up(self._kept)
            self._kept = None
        else:
            # The assignment may come from a seek, whose records must be handled again.
            self._late.clear()
        for place in [place for place in (*self._late, *self._unclaimed) if place not in self.by_place]:
            self._late.pop(place, None)
            self._unclaimed.pop(place, None)

    def _note_seek(self, slot: Slot) -> None:
        """Remember the unconfirmed records of a partition that a seek has moved."""
        sent = [offsets for said in self._told.values() for of, offsets, _ in said if of is slot]
        claimed = self._held.get(slot.place, {})
        self._before_seek[slot.place] = set(slot.open).union(claimed, *sent, *slot.acked.values())
        self._late.pop(slot.place, None)

    def disconnect(self) -> list[bus_pb2.Holding]:
        """Drop the state of a lost connection, and return the records that the next one claims."""
        held: dict[Place, dict[int, Outcome | bool]] = {}
        for place, offsets in self._held.items():
            held.setdefault(place, {}).update(offsets)  # The last connection's claims were never answered.
        for said in self._told.values():
            for slot, told, outcome in said:
                held.setdefault(slot.place, {}).update(dict.fromkeys(told, outcome))
        for slot in self.slots.values():
            mine = held.setdefault(slot.place, {})
            for acked in slot.acked.values():
                mine.update(dict.fromkeys(acked, None))
            begun = [offset for offset, value in slot.open.items() if value & 1]
            if self._claims_work:
                mine.update(dict.fromkeys(begun, True))
            elif begun:
                self._unclaimed.setdefault(slot.place, set()).update(begun)
        for slot, _, offset, nack in (*self._nacks, *self._releases):
            held.setdefault(slot.place, {})[offset] = nack
        self._held = {place: offsets for place, offsets in held.items() if offsets}
        for slot in self.slots.values():
            slot.open.clear()
        self.slots.clear()
        self.by_place.clear()
        self._nacks.clear()
        self._releases.clear()
        self._extensions.clear()
        self._told.clear()
        self._kept = None
        self._dropped.clear()
        if not self.settled_before:
            self.open = 0
        claims = []
        for (topic, partition), offsets in self._held.items():
            base, runs = runs_of(sorted(offsets))
            claims.append(bus_pb2.Holding(topic=topic, partition=partition, base=base, runs=runs))
        return claims

    def forget(self) -> dict[Place, list[int]]:
        """Drop all records and outcomes, and return the ascending offsets of the unconfirmed outcomes.

        Records that the application still works on are added to ``lost``.
        """
        self.disconnect()
        held, self._held = self._held, {}
        self._late.clear()
        self._unclaimed.clear()
        dropped = {}
        for place, outcomes in held.items():
            self.lost += [(*place, offset) for offset, outcome in outcomes.items() if outcome is True]
            if told := sorted(offset for offset, outcome in outcomes.items() if outcome is not True):
                dropped[place] = told
        return dropped

    def welcome(self, kept: Iterable[bus_pb2.Holding]) -> None:
        """Note the claims that the broker granted; they take effect with the next assignment."""
        self._kept = {
            (claim.topic, claim.partition): set(offsets_of(claim.base, claim.runs)) for claim in kept
        }

    def _take_up(self, kept: Mapping[Place, set[int]]) -> None:
        held, self._held = self._held, {}
        for place, offsets in held.items():
            slot, mine = self.by_place.get(place), kept.get(place, set())
            for offset, outcome in offsets.items():
                if slot is None or offset not in mine:
                    if outcome is True:
                        self.lost.append((*place, offset))
                    elif outcome is None:
                        self._note_late(place, [offset])
                elif outcome is True:
                    slot.open[offset] = 1
                    self.open += 1
                elif isinstance(outcome, Nack):
                    self._nack(slot, 0, offset, outcome)
                else:
                    slot.acked.setdefault(0, []).append(offset)
            dropped = self._dropped.pop(place, set()) & mine
            if slot is not None and dropped:
                self._release_dropped(slot, min(dropped))

    def _release_dropped(self, slot: Slot, first: int) -> None:
        """Release the dropped records from ``first`` on, unless the broker gets a nack before them."""
        if not slot.failed or min(slot.failed) > first:
            # Otherwise the broker treats them as in flight, and delivers the records after them.
            self._nack(slot, 0, first, _RELEASE)

    def _close(self, slot: Slot) -> None:
        for offset, value in slot.open.items():
            self.open -= 1
            if value & 1:
                self.lost.append((*slot.place, offset))
        # Clearing the slot keeps its queued records from being begun.
        slot.open.clear()
        self._nacks = [item for item in self._nacks if item[0] is not slot]
        self._releases = [item for item in self._releases if item[0] is not slot]
        self._extensions = [item for item in self._extensions if item[0] is not slot]

    # -- from the application -----------------------------------------------------------

    def begin(self, slot: Slot, offset: int, lease: int) -> bool:
        """Mark a record as taken by the application; return False if it is no longer this member's.

        Also False under an outdated lease: a record that was given back and delivered again is taken from
        the later delivery, in its order.
        """
        if self.settled_before:
            self.open -= 1
            return True
        value = slot.open.get(offset)
        if value is None or value >> 1 != lease:
            return False
        slot.open[offset] = value | 1
        return True

    def begin_all(self, slot: Slot, offsets: Sequence[int], lease: int) -> bool:
        """Mark records of one delivery as taken; mark none and return False if any is gone."""
        if self.settled_before:
            self.open -= len(offsets)
            return True
        value, held = lease << 1, slot.open
        if countOf(map(held.get, offsets), value) < len(offsets):
            return False
        held.update(zip(offsets, repeat(value | 1)))
        return True

    def ack(self, topic: str, partition: int, offset: int) -> bool:
        """Acknowledge a record; return False if that changes nothing."""
        slot = self.by_place.get((topic, partition))
        value = None if slot is None else slot.open.pop(offset, None)
        if slot is None or value is None:
            if self._unclaimed:
                self._ack_unclaimed((topic, partition), offset)
            return self._say_later((topic, partition), offset, None)
        self.open -= 1
        acked = slot.acked.get(value >> 1)
        if acked is None:
            slot.acked[value >> 1] = [offset]
        else:
            acked.append(offset)
        return True

    def ack_all(self, records: Iterable[Record]) -> None:
        """Acknowledge each partition's records together, in the order in which they were handled."""
        # A handler alternates between partitions. The sort is stable, so each partition keeps its order.
        for place, some in groupby(sorted(records, key=_PARTITION), _PLACE):
            offsets = list(map(_OFFSET, some))
            slot = self.by_place.get(place)
            values = [] if slot is None else list(map(slot.open.pop, offsets, repeat(None)))
            if slot is not None and values[0] is not None and countOf(values, values[0]) == len(offsets):
                self.open -= len(offsets)
                slot.acked.setdefault(values[0] >> 1, []).extend(offsets)
                continue
            for offset, value in zip(offsets, values or repeat(None), strict=False):
                if slot is not None and value is not None:
                    slot.open[offset] = value
                self.ack(place[0], place[1], offset)

    def _ack_unclaimed(self, place: Place, offset: int) -> None:
        """Remember the ack of an earlier connection's record, so that it is not handled again."""
        unclaimed = self._unclaimed.get(place, set())
        if offset in unclaimed:
            unclaimed.discard(offset)
            self._note_late(place, [offset])

    def ack_through(
        self, topic: str, partition: int, offset: int, came_later: Callable[[int], bool] = lambda _: False
    ) -> int:
        """Acknowledge a partition's records up to and including this one; return their number.

        Args:
            came_later: tells whether an offset was delivered after this record. Such an offset is included
                only if the application has begun it and still holds this record.
        """
        slot = self.by_place.get((topic, partition))
        if slot is None:
            held = self._held.get((topic, partition), {})
            claimed = [at for at in held if at <= offset and (held.get(offset) is True or not came_later(at))]
            return sum(self._say_later((topic, partition), at, None) for at in claimed)
        # Deliveries come in order, so the first ones are the lowest.
        done, is_open = [], offset in slot.open
        for open_offset, value in slot.open.items():
            if open_offset > offset:
                break
            if (is_open and value & 1) or not came_later(open_offset):
                done.append(open_offset)
        for open_offset in done:
            slot.acked.setdefault(slot.open.pop(open_offset) >> 1, []).append(open_offset)
        self.open -= len(done)
        return len(done)

    def nack(self, topic: str, partition: int, offset: int, nack: Nack) -> bool:
        """Queue a record's nack; return False if the record is no longer this member's."""
        slot = self.by_place.get((topic, partition))
        value = None if slot is None else slot.open.pop(offset, None)
        if slot is None or value is None:
            return self._say_later((topic, partition), offset, nack)
        self.open -= 1
        self._nack(slot, value >> 1, offset, nack)
        return True

    def _say_later(self, place: Place, offset: int, outcome: Outcome) -> bool:
        """Keep a claimed record's outcome until the claim is answered; return False if none is awaited."""
        claimed = self._held.get(place, {})
        if claimed.get(offset) is not True:
            return False
        claimed[offset] = outcome
        if outcome is not None and self.in_order:
            for behind in [at for at, what in claimed.items() if at > offset and what is True]:
                del claimed[behind]
                self._dropped.setdefault(place, set()).add(behind)
                self.lost.append((*place, behind))
        return True

    def _nack(self, slot: Slot, lease: int, offset: int, nack: Nack) -> None:
        released = nack.kind == bus_pb2.NACK_KIND_RELEASE
        (self._releases if released else self._nacks).append((slot, lease, offset, nack))
        if self.in_order:
            for behind in [other for other in slot.open if other > offset]:
                self.open -= 1
                if slot.open.pop(behind) & 1:
                    self.lost.append((*slot.place, behind))
            slot.failed[offset] = 0  # `_numbered` fills in the Settle's number.

    def extend(self, topic: str, partition: int, offset: int, by_ms: int) -> bool:
        """Extend a record's lease to ``by_ms`` from now; return False if it is no longer this member's."""
        slot = self.by_place.get((topic, partition))
        value = None if slot is None else slot.open.get(offset)
        if slot is None or value is None:
            return False
        self._extensions.append((slot, value >> 1, offset, by_ms))
        return True

    def consumed(self, topic: str, partition: int, offset: int) -> None:
        """Forget a record that a transaction has settled."""
        slot = self.by_place.get((topic, partition))
        if slot is not None and slot.open.pop(offset, None) is not None:
            self.open -= 1
        elif self._held.get((topic, partition), {}).get(offset) is True:
            del self._held[topic, partition][offset]

    def lease(self, topic: str, partition: int, offset: int) -> tuple[int, int] | None:
        """Return the slot and the lease of an open record."""
        slot = self.by_place.get((topic, partition))
        value = None if slot is None else slot.open.get(offset)
        if slot is None or value is None or offset in self._before_seek.get(slot.place, ()):
            return None
        return slot.number, value >> 1

    def unsettled(self, place: Place) -> Iterable[int]:
        """Return the offsets of an assigned partition for which an outcome would still count."""
        return (*self.by_place[place].open, *self._unclaimed.get(place, ()))

    def without_unclaimed(self, slot_number: int, offsets: Sequence[int]) -> Sequence[int]:
        """Return the offsets except those that the application has kept from a broken connection."""
        slot = self.slots.get(slot_number)
        unclaimed = None if slot is None else self._unclaimed.get(slot.place)
        return [offset for offset in offsets if offset not in unclaimed] if unclaimed else offsets

    def waiting(self) -> Iterator[tuple[Slot, int]]:
        """Yield the open records that the application has not begun."""
        for slot in self.slots.values():
            for offset, value in slot.open.items():
                if not value & 1:
                    yield slot, offset

    @property
    def unbegun(self) -> int:
        """Return the number of records here that the application has not begun."""
        return self.open if self.settled_before else sum(1 for _ in self.waiting())

    # -- to the broker --------------------------------------------------------------------

    @property
    def due(self) -> bool:
        """Tell whether outcomes or extensions wait to be sent."""
        return self.urgent or any(slot.acked for slot in self.slots.values())

    @property
    def urgent(self) -> bool:
        """Tell whether anything other than acks waits to be sent."""
        return bool(self._nacks or self._releases or self._extensions)

    @property
    def unconfirmed(self) -> bool:
        """Tell whether any outcome or claim is still unconfirmed by the broker."""
        return bool(self._told) or bool(self._held) or self.due

    def collect(self, *, even_empty: bool = False) -> list[bus_pb2.Settle]:
        """Take the pending outcomes as numbered Settles; with ``even_empty`` at least one."""
        found = []
        settle = bus_pb2.Settle()
        told: list[tuple[Slot, Sequence[int], Outcome]] = []
        items = 0
        for slot in self.slots.values():
            if 0 in slot.acked:
                self._release_claims_before_seek(slot)
            for lease, acked in slot.acked.items():
                acked.sort()
                for offsets, base, runs in _portions(acked):
                    if items + len(runs) // 2 >= MAX_ITEMS:
                        found.append(self._numbered(settle, told, []))
                        settle, told, items = bus_pb2.Settle(), [], 0
                    settle.acks.add(slot=slot.number, lease=lease, base=base, runs=runs)
                    told.append((slot, offsets, None))
                    items += 1 + len(runs) // 2
            slot.acked = {}
        extensions, self._extensions = self._extensions[:MAX_NACKS], self._extensions[MAX_NACKS:]
        for slot, lease, offset, by_ms in extensions:
            of = bus_pb2.OffsetRuns(slot=slot.number, lease=lease, base=offset, runs=(0, 1))
            settle.extensions.add(of=of, by_ms=by_ms)
        nacks, self._nacks = self._nacks[:MAX_NACKS], self._nacks[MAX_NACKS:]
        if told or nacks or extensions or even_empty:
            found.append(self._numbered(settle, told, nacks))
        # Releases get their own Settle, which needs no write and is answered at once. With acks in the same
        # Settle, the released records could be redelivered before the answer arrives.
        releases, self._releases = self._releases[:MAX_NACKS], self._releases[MAX_NACKS:]
        if releases:
            found.append(self._numbered(bus_pb2.Settle(), [], releases))
        return found

    def _release_claims_before_seek(self, slot: Slot) -> None:
        """Replace the acks of claimed records that were delivered before a seek with releases."""
        for offset in slot.acked.pop(0):
            if offset in self._before_seek.get(slot.place, ()):
                self._nack(slot, 0, offset, _RELEASE)
            else:
                slot.acked.setdefault(0, []).append(offset)

    def _numbered(
        self,
        settle: bus_pb2.Settle,
        told: list[tuple[Slot, Sequence[int], Outcome]],
        nacks: list[tuple[Slot, int, int, Nack]],
    ) -> bus_pb2.Settle:
        self._number += 1
        settle.number = self._number
        for slot, lease, offset, nack in nacks:
            settle.nacks.add(
                slot=slot.number,
                lease=lease,
                offset=offset,
                kind=nack.kind,
                delay_ms=nack.delay_ms,
                error=_cut(nack.error),
                traceback=traceback_of(nack.error),
            )
            told.append((slot, (offset,), nack))
            if offset in slot.failed:
                slot.failed[offset] = self._number
        self._told[self._number] = told
        return settle


def _cut(error: str) -> str:
    """Shorten an error to the length that brokers keep, as valid UTF-8, which some file names are not."""
    return error[:MAX_ERROR_BYTES].encode(errors="replace")[:MAX_ERROR_BYTES].decode(errors="ignore")


def _portions(offsets: Sequence[int]) -> Iterator[tuple[Sequence[int], int, list[int]]]:
    """Split ascending offsets into portions that fit one message, each with its base and runs."""
    base, runs = runs_of(offsets)
    if len(runs) // 2 < MAX_ITEMS:
        yield offsets, base, runs
        return
    for at in range(0, len(offsets), MAX_ITEMS - 1):
        portion = offsets[at : at + MAX_ITEMS - 1]
        yield portion, *runs_of(portion)


def runs_of(offsets: Sequence[int]) -> tuple[int, list[int]]:
    """Encode ascending offsets as the base and runs of an OffsetRuns."""
    base = offsets[0]
    if offsets[-1] - base + 1 == len(offsets):
        return base, [0, len(offsets)]
    runs: list[int] = []
    gap, first, last = 0, base, base
    for offset in offsets[1:]:
        if offset != last + 1:
            runs += (gap, last + 1 - first)
            gap, first = offset - last - 1, offset
        last = offset
    runs += (gap, last + 1 - first)
    return base, runs


def offsets_of(base: int, runs: Sequence[int]) -> list[int]:
    """List the offsets of an OffsetRuns."""
    offsets: list[int] = []
    at = base
    for gap, length in zip(runs[::2], runs[1::2], strict=False):
        at += gap
        offsets += range(at, at + length)
        at += length
    return offsets
