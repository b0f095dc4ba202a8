"""Distinguishes records from before a restore from the records that now have their offsets. No I/O.

The application may acknowledge a record long after a restore. Acks name offsets, so that ack would settle
another record, which nobody has handled. The time of append tells the two apart.
"""

from __future__ import annotations

from collections.abc import Mapping

from holdfast.client.consuming.delivered import Delivered
from holdfast.client.consuming.in_flight import Place
from holdfast.client.model.types import Record


class ReusedOffsets:
    """Tracks the deliveries at offsets that a member was also sent in an earlier history.

    Attributes:
        earlier_ends: by partition, the offset after the last record that an earlier history delivered.
    """

    def __init__(self) -> None:
        self.earlier_ends: dict[Place, int] = {}
        self._ends: dict[Place, int] = {}
        #: By partition and offset, the append times of this history's records below ``earlier_ends``.
        self._append_times: dict[Place, dict[int, int]] = {}
        #: By partition, the offset below which records are settled, so that an outcome changes nothing.
        self._floors: dict[Place, int] = {}

    def history_changed(self) -> None:
        """Count all deliveries so far as those of an earlier history."""
        self.earlier_ends = dict(self._ends)
        self._append_times.clear()
        self._floors.clear()

    def delivered(self, place: Place, delivered: Delivered) -> None:
        """Note a delivery of the present history."""
        self._ends[place] = max(self._ends.get(place, 0), delivered.offsets[-1] + 1)
        if delivered.offsets[0] < self.earlier_ends.get(place, 0):
            self._floors[place] = min(self._floors.get(place, 0), delivered.offsets[0])
            times = self._append_times.setdefault(place, {})
            times.update((record.offset, record.append_time_us) for record in delivered.records)

    def committed(self, offsets: Mapping[Place, int]) -> None:
        """Forget the records below the group's offsets, so that memory is bounded by ``max_unacked``."""
        for place in self._append_times.keys() & offsets.keys():
            times, self._floors[place] = self._append_times[place], offsets[place]
            self._append_times[place] = {at: time for at, time in times.items() if at >= offsets[place]}

    def is_outdated(self, record: Record) -> bool:
        """Tell whether a record is not the one that the present history has delivered at its offset."""
        place = record.topic, record.partition
        if not self._floors.get(place, 0) <= record.offset < self.earlier_ends.get(place, 0):
            return False
        return self._append_times.get(place, {}).get(record.offset) != record.append_time_us
