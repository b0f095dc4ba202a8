"""Finds the copies that brokers make of records: those of routes, dead letters and redriven records."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator

from holdfast.cluster.delivery.dead_letters import record_format
from holdfast.cluster.delivery.dead_letters.record_format import Plain
from holdfast.cluster.group_definition import fits_pattern
from holdfast.cluster.state.group_view import stored
from holdfast.cluster.state.route_view import scan_routes
from holdfast.headers import route_origin
from holdfast.storage import archive, groups, lineage, partitions, topics
from holdfast.storage.port import Reader


def is_copy_of_removed(r: Reader, record: Plain) -> bool:
    """Tell whether a record's headers name an original that is not stored any more."""
    for name, partition, offset in _originals(record):
        topic = topics.find(r, name)
        if topic is None:
            return True
        chunk = archive.chunk_at(r, topic.id, partition, offset)
        if chunk is not None and not chunk.removed:
            continue  # No record of this chunk was removed, so the original exists and needs no download.
        if not partitions.has_record(r, topic.id, partition, offset):
            return True
    return False


def _originals(record: Plain) -> Iterator[tuple[str, int, int]]:
    if routed := route_origin(record.headers):
        yield routed[1:]
    if (death := record_format.read(record).death).topic:
        yield death.topic, death.partition, death.offset
    if redriven := record_format.failed_record_id(record.headers):
        yield redriven[:3]


def other_topics(r: Reader, covered: Collection[str]) -> list[str]:
    """List the further topics that records of these topics are or were copied to, also indirectly."""
    by_name: defaultdict[str, set[str]] = defaultdict(set)
    by_pattern: defaultdict[str, set[str]] = defaultdict(set)
    for names, patterns, outputs in _copiers(r):
        for name in names:
            by_name[name].update(outputs)
        for pattern in patterns:
            by_pattern[pattern].update(outputs)
    reached, waiting = set(covered), list(covered)
    while waiting:
        name = waiting.pop()
        fitting = (outputs for pattern, outputs in by_pattern.items() if fits_pattern(name, pattern))
        new = by_name[name].union(*fitting) - reached
        reached |= new
        waiting += new
    return sorted(name for name in reached.difference(covered) if topics.find(r, name) is not None)


def _copiers(r: Reader) -> Iterator[tuple[Collection[str], Collection[str], Collection[str]]]:
    """Yield the topics and patterns that are or were copied, each time with the topics that get copies."""
    for topic in topics.scan(r):
        sources = lineage.sources(r, topic.id)
        yield sources, {lineage.ANY_TOPIC}.intersection(sources), (topic.name,)
    for route in scan_routes(r):
        yield route.definition.topics, route.definition.patterns, route.outputs
    for name in groups.list_groups(r):
        row = groups.read(r, name)
        if row is not None and (definition := stored(row).definition).dead_letter_topic:
            yield definition.topics, definition.patterns, (definition.dead_letter_topic,)
