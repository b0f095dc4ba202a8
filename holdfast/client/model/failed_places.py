"""Holds the places of very many failed records."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator
from itertools import groupby


class FailedPlaces:
    """Holds the places of the records that ``Client.failed_places`` has found, in 8 bytes for each record.

    ``len`` counts the records, and a loop gets a tuple of topic, partition and offset for each.
    """

    def __init__(self, places: Iterable[tuple[str, int, int]] = ()) -> None:
        #: The log's time when the listing began, or 0 if it is unknown.
        self.as_of_us = 0
        self._offsets: dict[tuple[str, int], array[int]] = {}
        self.extend(places)

    def __len__(self) -> int:
        return sum(map(len, self._offsets.values()))

    def __iter__(self) -> Iterator[tuple[str, int, int]]:
        for topic, partition, offsets in self.by_partition():
            for offset in offsets:
                yield topic, partition, offset

    def extend(self, places: Iterable[tuple[str, int, int]]) -> None:
        """Add places, which must ascend within each partition."""
        for key, those in groupby(places, lambda place: place[:2]):
            self._offsets.setdefault(key, array("q")).extend(place[2] for place in those)

    def by_partition(self) -> Iterator[tuple[str, int, array[int]]]:
        """Yield each topic and partition with its offsets."""
        for (topic, partition), offsets in self._offsets.items():
            yield topic, partition, offsets
