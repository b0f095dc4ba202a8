"""Reads routes from their rows: definitions, positions and counts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from holdfast.cluster.group_definition import fits_any
from holdfast.errors import FailedPreconditionError, UnknownRouteError
from holdfast.storage import definitions, partitions, routes, topics
from holdfast.storage.definitions import Kind
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2, routes_pb2

NO_SOURCE = "none of its source topics exists"


class StoredRoute(msgspec.Struct, frozen=True):
    """Holds a route's name and the row of its definition."""

    name: str
    row: log_pb2.RouteRow

    @property
    def definition(self) -> routes_pb2.RouteDefinition:
        """Return the route's definition."""
        return self.row.definition

    @property
    def outputs(self) -> tuple[str, ...]:
        """Return the topics that the route appends to."""
        return tuple(filter(None, (self.definition.target, self.definition.dead_letter_topic)))

    def reads(self, topic: str) -> bool:
        """Tell whether a topic is a source of the route."""
        return is_source(self.definition, topic)

    def sources(self, existing: Iterable[TopicRow]) -> list[TopicRow]:
        """List those of the given topics that the route reads."""
        names, patterns = set(self.definition.topics), self.definition.patterns
        return [topic for topic in existing if topic.name in names or (patterns and self.reads(topic.name))]


def is_source(definition: routes_pb2.RouteDefinition, topic: str) -> bool:
    """Tell whether a route with this definition reads a topic."""
    return topic in definition.topics or (
        fits_any(topic, definition.patterns) and not fits_any(topic, definition.exclude)
    )


def find_route(r: Reader, name: str) -> StoredRoute | None:
    """Return the route of this name, or None if there is none."""
    row = definitions.read(r, Kind.ROUTE, name)
    return None if row is None else StoredRoute(name, log_pb2.RouteRow.FromString(row))


def scan_routes(r: Reader, after: str = "") -> Iterator[StoredRoute]:
    """Yield the routes whose names sort behind ``after``, by name."""
    for name, row in definitions.scan(r, Kind.ROUTE, after):
        yield StoredRoute(name, log_pb2.RouteRow.FromString(row))


def progress_of(r: Reader, name: str) -> log_pb2.RouteProgress:
    """Return a route's generation and counts. A route that does not exist has the generation 0."""
    return log_pb2.RouteProgress.FromString(routes.read_progress(r, name) or b"")


def offsets_of(r: Reader, name: str, topic: TopicRow) -> list[int]:
    """Return a route's next offsets in a source. A topic that is newer than the route is read from 0."""
    return routes.read_offsets(r, name, topic.id) or [0] * topic.partitions


def describe_routes(
    r: Reader, chosen: Iterable[StoredRoute], *, positions: bool = False
) -> Iterator[routes_pb2.Route]:
    """Yield routes as messages. Only the leader can add why a route with sources waits."""
    ends: dict[int, list[int]] = {}
    existing = list(topics.scan(r))
    for route in chosen:
        row, progress = route.row, progress_of(r, route.name)
        message = routes_pb2.Route(
            name=route.name,
            definition=row.definition,
            version=row.version,
            defined_by=row.defined_by,
            defined_at_us=row.defined_at_us,
            counts=progress.counts,
            last_error_at_us=progress.last_error_at_us,
        )
        sources = route.sources(existing)
        message.waiting_reason = "" if sources else NO_SOURCE
        for topic in sources:
            if topic.id not in ends:
                ends[topic.id] = [state.next_offset for _, _, state in partitions.scan_states(r, topic.id)]
            offsets = offsets_of(r, route.name, topic)
            message.lag += sum(ends[topic.id]) - sum(offsets)
            for number, offset in enumerate(offsets if positions else ()):
                end = ends[topic.id][number]
                message.positions.add(topic=topic.name, partition=number, offset=offset, end_offset=end)
        yield message


def unknown_route(name: str) -> UnknownRouteError:
    """Build the error for a route that does not exist."""
    return UnknownRouteError(
        f"no route {name!r}; `holdfast route list` shows the routes", metadata={"route": name}
    )


def repair_ended(name: str) -> FailedPreconditionError:
    """Build the error for a repair that another call has ended. A retry would end that call in turn."""
    return FailedPreconditionError(
        f"this repair has ended, because another call has repaired, changed or moved route {name!r}; "
        "`holdfast changes` shows who made it. It is safe to repair again",
        metadata={"route": name},
    )
