"""Decides of which records a record is a copy, for a withdrawal's selection and for the brokers' search.

Routes, dead letters and redrives name the original in headers. An import or a program may carry such headers
to any other topic, so a header counts only in a topic to which brokers make that kind of copy.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from holdfast import headers as names
from holdfast.common import redrives
from holdfast.common.places import PlaceById
from holdfast.records import Headers
from holdfast.v1 import erasures_pb2

_DEATH = (names.DEAD_TOPIC, names.DEAD_PARTITION, names.DEAD_OFFSET, names.DEAD_APPEND_US)
_FIRST = (names.REDRIVE_TOPIC, names.REDRIVE_PARTITION, names.REDRIVE_OFFSET, names.REDRIVE_APPEND_US)
_MAX_DIGITS, _MAX_PARTITION = 18, (1 << 32) - 1


class CopyRule:
    """Reads the headers of records in the topics that a withdrawal covers."""

    def __init__(self, covered: Iterable[erasures_pb2.CoveredTopic]) -> None:
        self._topics = {topic.name: topic for topic in covered}
        self._sources = {
            name: {source: self._topics[source].id for source in topic.sources}
            for name, topic in self._topics.items()
        }
        self._foreign_routes = {name: dict(each.foreign_routes) for name, each in self._topics.items()}

    def originals(self, topic: str, headers: Headers, append_time_us: int) -> Iterator[PlaceById]:
        """Yield the places in covered topics from which brokers have copied a record of ``topic``."""
        found, sources = dict(headers), self._sources[topic]
        if names.REDRIVE_COUNT in found and redrives.is_copy(topic, headers):
            # A redriven copy keeps the route's header of the record that failed, so that header is not read.
            first = [found.get(name, b"") for name in _FIRST]
            for named in (first, found.get(names.REDRIVE_PREVIOUS, b"").split(b"/")):
                yield from self._places(named, {topic, *sources})
            return
        if names.DEAD_TOPIC in found and self._topics[topic].has_dead_letters:
            yield from self._places([found.get(name, b"") for name in _DEATH], sources.keys() - {topic})
        if routed := names.route_origin(headers):
            route, source, partition, offset = routed
            is_foreign = append_time_us > self._foreign_routes[topic].get(route, append_time_us)
            if source in sources and source != topic and not is_foreign:
                yield sources[source], partition, offset

    def _places(self, named: list[bytes], sources: set[str]) -> Iterator[PlaceById]:
        """Yield the place that a topic, a partition, an offset and an append time name, if they are valid."""
        name, numbers = named[0].decode(errors="replace"), named[1:]
        are_numbers = all(each.isdigit() and len(each) <= _MAX_DIGITS for each in numbers)
        if name in sources and len(named) == len(_DEATH) and are_numbers:
            partition, offset, append_time_us = map(int, numbers)
            # An older original was in a deleted topic of the same name, which had the same offsets.
            if partition <= _MAX_PARTITION and append_time_us >= self._topics[name].created_at_us:
                yield self._topics[name].id, partition, offset
