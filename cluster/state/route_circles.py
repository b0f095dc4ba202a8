"""Refuses definitions under which a record would be copied in a circle for ever.

A route leads from its sources to its target and to its dead-letter topic. A group leads from the topics that
it reads to its dead-letter topic. Every destination is a name, so all circles are known when one is defined.
Conditions do not count: one change of a producer could make them match.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from holdfast.cluster.group_definition import Definition, fits_any, fits_pattern
from holdfast.cluster.names import replay_of
from holdfast.cluster.state.group_view import stored
from holdfast.cluster.state.route_view import StoredRoute, scan_routes
from holdfast.errors import InvalidArgumentError
from holdfast.storage import groups, routes
from holdfast.storage.port import Reader


class _Link(NamedTuple):
    """Describes a route or a group that copies records from its source topics to another topic."""

    kind: str
    name: str
    topics: Sequence[str]
    patterns: Sequence[str]
    to: str
    exclude: Sequence[str] = ()


def check_route_closes_no_circle(r: Reader, route: StoredRoute) -> None:
    """Check a route that is about to be stored.

    Raises:
        InvalidArgumentError: its copies or its dead letters could come back to one of its sources.
    """
    for link, field in zip(_links_of(route), ("to", "dead_letter"), strict=False):
        _check(r, link, field)


def check_group_closes_no_circle(r: Reader, group: str, definition: Definition) -> None:
    """Check a group's definition that is about to be stored.

    Raises:
        InvalidArgumentError: a route would bring its dead letters back to a topic that it reads.
    """
    if definition.dead_letter_topic and routes.count(r):
        link = _Link(
            "group",
            group,
            definition.topics,
            definition.patterns,
            definition.dead_letter_topic,
            definition.exclude,
        )
        _check(r, link, "dead_letter_topic")


def _check(r: Reader, new: _Link, field: str) -> None:
    by_topic: dict[str, list[_Link]] = defaultdict(list)
    by_pattern: dict[str, list[_Link]] = defaultdict(list)
    for link in (new, *(each for each in _stored_links(r) if each[:2] != new[:2])):
        for topic in link.topics:
            by_topic[topic].append(link)
        for pattern in link.patterns:
            by_pattern[pattern].append(link)
    # Refuse only cycles that include a route. Cycles made only of groups' dead-letter topics have always been
    # allowed.
    waiting = deque([(new.to, new.kind == "route", f"{new.to!r}")])
    seen = set()
    while waiting:
        topic, has_route, path = waiting.popleft()
        if (topic, has_route) in seen:
            continue
        seen.add((topic, has_route))
        fitting = [
            each
            for pattern in by_pattern
            if fits_pattern(topic, pattern)
            for each in by_pattern[pattern]
            if not fits_any(topic, each.exclude)
        ]
        for link in (*by_topic.get(topic, ()), *fitting):
            further = f"{path} -> {link.kind} {link.name} -> {link.to!r}"
            if link is new and has_route:
                raise InvalidArgumentError(
                    f"records would go in a circle: {further}; choose another topic, or narrow the sources",
                    metadata={"field": field},
                )
            waiting.append((link.to, has_route or link.kind == "route", further))


def _links_of(route: StoredRoute) -> Iterator[_Link]:
    definition = route.definition
    for output in route.outputs:
        yield _Link("route", route.name, definition.topics, definition.patterns, output, definition.exclude)


def _stored_links(r: Reader) -> Iterator[_Link]:
    for route in scan_routes(r):
        yield from _links_of(route)
    for name in groups.list_groups(r):
        definition = stored(groups.read(r, name) or groups.GroupRow()).definition
        if definition.dead_letter_topic and not replay_of(name):
            yield _Link(
                "group",
                name,
                definition.topics,
                definition.patterns,
                definition.dead_letter_topic,
                definition.exclude.patterns,
            )
